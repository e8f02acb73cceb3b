//! The latency of events on a running watch.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{WatchOptions, WatchStream};
use kvdb_core::{Event, KvdbExt, Watch};
use tokio::sync::Mutex;

use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, side};
use crate::rows::keys::value;
use crate::rows::{Failure, Setup};

const WINDOW: Duration = Duration::from_millis(500);
const KEY: &str = "flag";
const RAW_KEY: &str = "raw-flag";

pub(in crate::rows) fn watch(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    Ok(vec![running(&fixture)?])
}

fn running(fixture: &Arc<Fixture>) -> Result<Pair, Failure> {
    let watch = Arc::new(Mutex::new(fixture.host.runtime.block_on(fixture.kv.watch_key(KEY).into_future())?));
    // Request the previous entry, as every kvdb watch does in order to report it on deletion.
    let options = Some(WatchOptions::new().with_prev_key());
    let raw_watch = fixture.host.runtime.block_on(fixture.raw.watch_client().watch(absolute(RAW_KEY), options))?;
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
                    let event = async { our_put(&mut watch).await.map(|()| started.elapsed()) };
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
                    let event = async { raw_put(&mut watch).await.map(|()| started.elapsed()) };
                    let put = async { Ok(kv.put(absolute(RAW_KEY), value().as_ref(), None).await?) };
                    let (_, latency) = tokio::try_join!(put, event)?;
                    Ok(latency)
                }
            })
        }),
    })
}

/// Reads until the event of a put.
async fn our_put(watch: &mut Watch) -> Result<(), Failure> {
    loop {
        if let Event::Put(_) = watch.next().await.ok_or("the watch has ended")?? {
            return Ok(());
        }
    }
}

/// Reads until the event of a put.
async fn raw_put(watch: &mut WatchStream) -> Result<(), Failure> {
    loop {
        let response = watch.message().await?.ok_or("the watch has ended")?;
        if !response.events().is_empty() {
            return Ok(());
        }
    }
}
