//! Tests how concurrent gets share requests, using a mock store and a paused clock.
#![cfg(test)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, poll};
use kvdb_core::backend::*;
use kvdb_net::{Gets, Reader};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Logs each request. It refuses one with the key `denied`, and never answers a group with `silent`. The value of a key is its name, or
/// 100 kB if the name begins with `large`.
#[derive(Debug, Default)]
struct Mock {
    log: Mutex<Vec<String>>,
    revision: AtomicU64,
    refuses_groups: AtomicBool,
}

impl Mock {
    fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.log.lock().unwrap())
    }
}

impl Reader for Mock {
    async fn get_one(self: &Arc<Self>, key: &Key, _: &Read) -> Result<Fetched> {
        Ok(self.get_each(std::slice::from_ref(key)).await?.remove(0).unwrap())
    }

    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        let line = keys.iter().map(Key::to_string).collect::<Vec<_>>().join(" ");
        self.log.lock().unwrap().push(line.clone());
        let revision = Revision::new(self.revision.load(Relaxed));
        sleep(ROUND_TRIP).await;
        if keys.len() > 1 && line.contains("silent") {
            std::future::pending::<()>().await;
        }
        if keys.len() > 1 && self.refuses_groups.load(Relaxed) {
            return Err(Error::new(ErrorKind::Unavailable, "only GET is allowed"));
        }
        if line.contains("denied") {
            return Err(Error::new(ErrorKind::PermissionDenied, "no right"));
        }
        let fetched = keys.iter().cloned().map(|key| {
            let value =
                if key.as_bytes().starts_with(b"large") { vec![0; 100_000].into() } else { key.clone().into_bytes() };
            let entry =
                Entry { key, value, created: revision, modified: revision, version: None, lease: None, ttl: None };
            Some(Fetched { entry: Some(entry), revision })
        });
        Ok(fetched.collect())
    }
}

fn open() -> (Arc<Mock>, Gets<Mock>) {
    let mock = Arc::new(Mock::default());
    let gets = Gets::start(&mock, 4);
    (mock, gets)
}

async fn get(gets: &Gets<Mock>, key: &str) -> Result<Fetched> {
    let fetched = gets.get(&key.into(), &Read::default()).await?;
    assert_eq!(fetched.entry.as_ref().unwrap().key, Key::from(key));
    Ok(fetched)
}

/// Gets the keys at the same time, and returns those that have failed.
async fn failed<'a>(gets: &Gets<Mock>, keys: &'a str) -> Vec<&'a str> {
    let results = unconstrained(join_all(keys.split(' ').map(|key| get(gets, key)))).await;
    keys.split(' ').zip(results).filter_map(|(key, result)| result.is_err().then_some(key)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_lone_get_is_sent_at_its_first_poll() {
    let (mock, gets) = open();
    for key in ["a", "b"] {
        let mut lone = get(&gets, key).boxed();
        assert!(poll!(&mut lone).is_pending());
        assert_eq!(mock.take_log(), [key]);
        lone.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_gets_take_one_round_trip_and_read_each_key_once() {
    let (mock, gets) = open();
    let began = Instant::now();
    assert!(failed(&gets, "lone a b a c d e f g h i j k l").await.is_empty());
    assert_eq!(began.elapsed(), ROUND_TRIP, "by the paused clock");
    assert_eq!(mock.take_log(), ["lone", "a b c", "d e f g", "h i j k", "l"]);
}

#[tokio::test(start_paused = true)]
async fn a_get_never_joins_a_request_that_was_sent() {
    let (mock, gets) = open();
    let late = async {
        sleep(ROUND_TRIP / 2).await;
        mock.revision.store(7, Relaxed);
        join_all(["a", "b"].map(|key| get(&gets, key))).await
    };
    let (_, found) = tokio::join!(failed(&gets, "lone a b"), late);
    assert!(found.into_iter().all(|fetched| fetched.unwrap().revision == Revision::new(7)));
}

#[tokio::test(start_paused = true)]
async fn a_get_does_not_wait_for_the_replies_of_a_distant_server() {
    let (_, gets) = open();
    let gets = &gets;
    let waits = (0..50).map(async |number| {
        sleep(ROUND_TRIP * number / 50).await;
        let began = Instant::now();
        get(gets, "a").await.unwrap();
        began.elapsed()
    });
    assert_eq!(join_all(waits).await.into_iter().max(), Some(ROUND_TRIP), "by the paused clock");
}

#[tokio::test(start_paused = true)]
async fn a_denied_get_fails_alone_and_costs_the_others_one_resend() {
    let (mock, gets) = open();
    for _ in 0..2 {
        assert_eq!(failed(&gets, "lone a denied b").await, ["denied"]);
        assert_eq!(mock.take_log(), ["lone", "a denied b", "a", "denied", "b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_get_is_not_sent_and_disturbs_no_other() {
    let (mock, gets) = open();
    let mut calls = ["lone", "before", "after", "a"].map(|key| get(&gets, key).boxed());
    for call in &mut calls {
        assert!(poll!(call).is_pending());
    }
    let [lone, before, after, a] = calls;
    drop(before);
    sleep(ROUND_TRIP / 2).await;
    drop((lone, after));
    a.await.unwrap();
    assert_eq!(mock.take_log(), ["lone", "after a"]);
}

#[tokio::test(start_paused = true)]
async fn gets_go_alone_for_a_while_after_a_gateway_has_refused_a_group() {
    let (mock, gets) = open();
    mock.refuses_groups.store(true, Relaxed);
    assert!(failed(&gets, "lone a b").await.is_empty());
    assert!(failed(&gets, "c d e").await.is_empty());
    assert_eq!(mock.take_log(), ["lone", "a b", "a", "b", "c", "d", "e"]);
    mock.refuses_groups.store(false, Relaxed);
    sleep(Duration::from_mins(1)).await;
    assert!(failed(&gets, "c d e").await.is_empty());
    assert_eq!(mock.take_log(), ["c", "d e"]);
}

#[tokio::test(start_paused = true)]
async fn gets_go_alone_after_a_group_has_timed_out() {
    let (_, gets) = open();
    timeout(Duration::from_secs(2), failed(&gets, "lone a silent")).await.unwrap_err();
    sleep(ROUND_TRIP).await;
    assert!(timeout(Duration::from_secs(2), failed(&gets, "lone a silent")).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn groups_shrink_while_values_are_large() {
    let (mock, gets) = open();
    get(&gets, "large").await.unwrap();
    assert!(failed(&gets, "large0 large1 large2 large3 large4").await.is_empty());
    assert_eq!(mock.take_log(), ["large", "large0", "large1 large2", "large3 large4"]);
}
