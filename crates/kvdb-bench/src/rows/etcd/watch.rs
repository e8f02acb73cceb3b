//! The latency of events, on a running watch and on a resumed one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{KvClient, WatchClient, WatchOptions, WatchStream};
use kvdb_core::{Event, Handle, KvdbExt, Watch};
use tokio::sync::Mutex;

use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, side};
use crate::rows::keys::value;
use crate::rows::{Failure, Setup};

const WINDOW: Duration = Duration::from_millis(500);
/// Enough for several resumes; a raw one takes up to 100 ms.
const RESUME_WINDOW: Duration = Duration::from_millis(600);
const KEY: &str = "flag";
const RAW_KEY: &str = "raw-flag";

pub(in crate::rows) fn watch(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    Ok(vec![running(&fixture)?, resumed(&fixture)])
}

fn running(fixture: &Arc<Fixture>) -> Result<Pair, Failure> {
    let watch = Arc::new(Mutex::new(fixture.runtime.block_on(fixture.kv.watch_key(KEY).into_future())?));
    // Every watch of kvdb asks for the entry before, because a deletion reports it.
    let options = Some(WatchOptions::new().with_prev_key());
    let raw_watch = fixture.runtime.block_on(fixture.raw.watch_client().watch(absolute(RAW_KEY), options))?;
    let raw_watch = Arc::new(Mutex::new(raw_watch));
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    Ok(Pair {
        what: "put to watch event, p50",
        against: "put and the same watch of etcd-client",
        window: WINDOW,
        ours: side(move |window| {
            ours.median(window, || {
                let (kv, watch) = (ours.kv.clone(), Arc::clone(&watch));
                async move {
                    let mut watch = watch.lock().await;
                    let started = Instant::now();
                    let event = async { our_put(&mut watch, 0).await.map(|()| started.elapsed()) };
                    let (_, latency) = tokio::try_join!(async { Ok(kv.put(KEY, value()).await?) }, event)?;
                    Ok(latency)
                }
            })
        }),
        raw: side(move |window| {
            raw.median(window, || {
                let (mut kv, watch) = (raw.raw.kv_client(), Arc::clone(&raw_watch));
                async move {
                    let mut watch = watch.lock().await;
                    let started = Instant::now();
                    let event = async { raw_put(&mut watch, 0).await.map(|()| started.elapsed()) };
                    let put = async { Ok(kv.put(absolute(RAW_KEY), value().as_ref(), None).await?) };
                    let (_, latency) = tokio::try_join!(put, event)?;
                    Ok(latency)
                }
            })
        }),
    })
}

/// A broken watch is opened again, and then a key is written. The raw client opens it at the last revision it saw, not the next,
/// as etcd's own lock does.
fn resumed(fixture: &Arc<Fixture>) -> Pair {
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    Pair {
        what: "first event after a resume",
        against: "a watch of etcd-client opened at the last revision it saw",
        window: RESUME_WINDOW,
        ours: side(move |window| ours.median(window, || our_resume(ours.kv.clone()))),
        raw: side(move |window| raw.median(window, || raw_resume(raw.raw.kv_client(), raw.raw.watch_client()))),
    }
}

async fn our_resume(kv: Handle) -> Result<Duration, Failure> {
    let seen = kv.put(KEY, value()).await?.modified_index;
    let started = Instant::now();
    let mut watch = kv.watch_key(KEY).after(seen).await?;
    let written = kv.put(KEY, value()).await?.modified_index;
    our_put(&mut watch, written.get()).await?;
    Ok(started.elapsed())
}

async fn raw_resume(mut kv: KvClient, mut watches: WatchClient) -> Result<Duration, Failure> {
    let mut put = async || {
        let reply = kv.put(absolute(RAW_KEY), value().as_ref(), None).await?;
        Ok::<_, Failure>(reply.header().ok_or("a reply without a header")?.revision())
    };
    let seen = put().await?;
    let started = Instant::now();
    let options = WatchOptions::new().with_start_revision(seen);
    let mut watch = watches.watch(absolute(RAW_KEY), Some(options)).await?;
    let written = put().await?;
    raw_put(&mut watch, written).await?;
    Ok(started.elapsed())
}

/// Reads until a put at this revision or a later one.
async fn our_put(watch: &mut Watch, revision: u64) -> Result<(), Failure> {
    loop {
        match watch.next().await.ok_or("the watch has ended")?? {
            Event::Put(pair) if pair.modified_index.get() >= revision => return Ok(()),
            _ => {}
        }
    }
}

/// Reads until a put at this revision or a later one.
async fn raw_put(watch: &mut WatchStream, revision: i64) -> Result<(), Failure> {
    loop {
        let response = watch.message().await?.ok_or("the watch has ended")?;
        if response.events().iter().filter_map(|event| event.kv()).any(|kv| kv.mod_revision() >= revision) {
            return Ok(());
        }
    }
}
