//! Many watches of one directory in one process.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{WatchOptions, WatchStream};
use kvdb_core::{Event, KvdbExt, Watch};
use tokio::sync::Semaphore;

use super::super::resident::resident;
use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, Side, Work, side};
use crate::rows::keys::value;
use crate::rows::{Failure, Setup};

const WINDOW: Duration = Duration::from_millis(500);
const READERS: usize = 1_000;
/// Puts before the next wait for the readers. It is below the size of every queue, so no reader falls behind.
const BURST: usize = 32;
const WRITERS: usize = 16;
/// Watches that our side adds in a round to measure their memory.
const ADDED: usize = 2_000;
/// Fewer for the raw side, because each is a watch on the server.
const RAW_ADDED: usize = 200;

pub(in crate::rows) fn fan_out(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    let deliveries = Pair {
        what: "events per second to 1,000 watches of one tree",
        against: "1,000 watches of etcd-client, each with its own stream",
        window: WINDOW,
        ours: bursts(&fixture, "fan", our_watch, our_events)?,
        raw: bursts(&fixture, "raw-fan", raw_watch, raw_events)?,
    };
    let sizes = Pair {
        what: "memory per additional watch of one tree",
        against: "memory per additional watch of etcd-client, each with its own stream",
        window: WINDOW,
        ours: growing(&fixture, "size", ADDED, our_watch, our_events),
        raw: growing(&fixture, "raw-size", RAW_ADDED, raw_watch, raw_events),
    };
    Ok(vec![deliveries, sizes])
}

fn our_watch(fixture: &Fixture, tree: &str) -> Result<Watch, Failure> {
    Ok(fixture.runtime.block_on(fixture.kv.watch_tree(tree).into_future())?)
}

fn raw_watch(fixture: &Fixture, tree: &str) -> Result<WatchStream, Failure> {
    let options = WatchOptions::new().with_prefix();
    let mut watches = fixture.raw.watch_client();
    Ok(fixture.runtime.block_on(watches.watch(absolute(&format!("{tree}/")), Some(options)))?)
}

type Open<W> = fn(&Fixture, &str) -> Result<W, Failure>;

/// Starts the readers, each in its own task. A round writes bursts of keys that all of them must receive.
fn bursts<W, F>(
    fixture: &Arc<Fixture>,
    tree: &'static str,
    open: Open<W>,
    events: fn(W, usize) -> F,
) -> Result<Box<dyn Side>, Failure>
where
    F: Future<Output = Result<W, Failure>> + Send + 'static,
    W: Send + 'static,
{
    let seen = Arc::new(Semaphore::new(0));
    for _ in 0..READERS {
        let mut watch = open(fixture, tree)?;
        let seen = Arc::clone(&seen);
        fixture.runtime.spawn(async move {
            // If a reader fails, it closes the semaphore, and the side fails.
            loop {
                match events(watch, BURST).await {
                    Ok(again) => watch = again,
                    Err(_) => return seen.close(),
                }
                seen.add_permits(1);
            }
        });
    }
    let fixture = Arc::clone(fixture);
    Ok(side(move |window| {
        let end = Instant::now() + window;
        let mut deliveries = 0;
        while deliveries == 0 || Instant::now() < end {
            fixture.runtime.block_on(async {
                let writers: Vec<_> =
                    (0..WRITERS).map(|writer| tokio::spawn(puts(fixture.raw.clone(), tree, writer))).collect();
                for writer in writers {
                    writer.await??;
                }
                seen.acquire_many(READERS as u32).await?.forget();
                Ok::<_, Failure>(())
            })?;
            deliveries += (READERS * BURST) as u64;
        }
        Ok(Work::Operations(deliveries))
    }))
}

/// Writes one writer's part of a burst. Both sides use the raw client for it.
async fn puts(client: etcd_client::Client, tree: &str, writer: usize) -> Result<(), etcd_client::Error> {
    let mut kv = client.kv_client();
    for n in 0..BURST / WRITERS {
        kv.put(absolute(&format!("{tree}/{writer}/{n}")), value().as_ref(), None).await?;
    }
    Ok(())
}

async fn our_events(mut watch: Watch, count: usize) -> Result<Watch, Failure> {
    let mut received = 0;
    while received < count {
        if let Event::Put(pair) = watch.next().await.ok_or("the watch has ended")?? {
            std::hint::black_box(pair);
            received += 1;
        }
    }
    Ok(watch)
}

async fn raw_events(mut watch: WatchStream, count: usize) -> Result<WatchStream, Failure> {
    let mut received = 0;
    while received < count {
        let response = watch.message().await?.ok_or("the watch has ended")?;
        received += std::hint::black_box(response.0.events).len();
    }
    Ok(watch)
}

/// Opens watches and reads one event with each. They stay open, because the allocator would reuse their memory. Each round
/// has its own directory, so that earlier watches get no events.
fn growing<W, F>(
    fixture: &Arc<Fixture>,
    tree: &'static str,
    count: usize,
    open: Open<W>,
    events: fn(W, usize) -> F,
) -> Box<dyn Side>
where
    W: 'static,
    F: Future<Output = Result<W, Failure>> + 'static,
{
    let fixture = Arc::clone(fixture);
    let mut kept: Vec<Vec<W>> = Vec::new();
    side(move |_| {
        let tree = format!("{tree}-{}", kept.len());
        let before = resident()?;
        let opened: Vec<W> = (0..count).map(|_| open(&fixture, &tree)).collect::<Result<_, _>>()?;
        let mut read = Vec::with_capacity(count);
        fixture.runtime.block_on(async {
            fixture.raw.kv_client().put(absolute(&format!("{tree}/event")), value().as_ref(), None).await?;
            for watch in opened {
                read.push(events(watch, 1).await?);
            }
            Ok::<_, Failure>(())
        })?;
        kept.push(read);
        Ok(Work::Memory(count as u64, resident()?.saturating_sub(before)))
    })
}
