//! Tests the ordering, cancellation and retry classes of batched calls, using a memory store and a paused clock.
#![cfg(test)]

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, poll};
use kvdb_core::backend::*;
use kvdb_core::{Handle, KvdbExt};
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Logs each request. A commit with the key `slow` takes five round trips, and one with `silent` never ends. One with
/// `denied` is refused. One with `lost` or `full` is applied and fails.
#[derive(Debug, Default)]
struct Mock {
    log: Mutex<Vec<String>>,
    entries: Mutex<HashMap<Key, Entry>>,
}

impl Mock {
    fn note<'a>(&self, verb: &str, keys: impl Iterator<Item = &'a Key>) -> Revision {
        let mut log = self.log.lock().unwrap();
        log.push(keys.fold(verb.to_owned(), |line, key| format!("{line} {key}")));
        Revision::new(log.len() as u64)
    }

    fn log(&self) -> Vec<String> {
        self.log.lock().unwrap().clone()
    }
}

#[async_trait]
impl Backend for Mock {
    fn capabilities(&self) -> Capabilities {
        Capabilities::LINEARIZABLE_READS
    }

    fn limits(&self) -> Limits {
        Limits {
            key_bytes: 100,
            value_bytes: 900,
            batch_ops: 64,
            batch_bytes: 1000,
            leases_per_batch: 64,
            ttl_known: true,
            ttl_min: Duration::ZERO,
            ttl_max: None,
            ttl_granularity: Duration::ZERO,
            ttl_slack: Duration::ZERO,
        }
    }

    async fn get(&self, key: &Key, _: &Read) -> Result<Fetched> {
        let revision = self.note("get", [key].into_iter());
        let entry = self.entries.lock().unwrap().get(key).cloned();
        sleep(ROUND_TRIP).await;
        Ok(Fetched { entry, revision })
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        check_batch(batch, &self.limits())?;
        let keys = || batch.ops.iter().map(|op| kvdb_net::key_of(op).unwrap());
        let has = |name: &str| keys().any(|key| key.as_bytes().ends_with(name.as_bytes()));
        let revision = self.note("write", keys());
        if has("silent") {
            std::future::pending::<()>().await;
        }
        sleep(if has("slow") { 5 * ROUND_TRIP } else { ROUND_TRIP }).await;
        if has("denied") {
            return Err(Error::new(ErrorKind::PermissionDenied, "no right"));
        }
        let mut entries = self.entries.lock().unwrap();
        let apply = |op: &Op| match op.clone() {
            Op::Put { key, value, lease, .. } => {
                let entry =
                    Entry { key, value, created: revision, modified: revision, version: None, lease, ttl: None };
                OpResult::Put { previous: entries.insert(entry.key.clone(), entry.clone()), entry }
            }
            op => OpResult::Deleted { removed: 1, previous: entries.remove(kvdb_net::key_of(&op).unwrap()) },
        };
        let results = batch.ops.iter().map(apply).collect();
        match (has("lost"), has("full")) {
            (true, _) => Err(Error::new(ErrorKind::Unavailable, "no reply").with_retry(Retry::Ambiguous)),
            (_, true) => Err(Error::new(ErrorKind::StorageFull, "no space")),
            _ => Ok(Outcome::Committed { revision, results }),
        }
    }

    fn list(&self, _: &KeyRange, _: &Scan) -> BoxStream<'static, Result<Page>> {
        unreachable!()
    }

    async fn watch(&self, _: &WatchSpec) -> Result<Feed> {
        unreachable!()
    }

    async fn grant(&self, _: Duration) -> Result<(LeaseId, Duration)> {
        unreachable!()
    }

    async fn keep_alive(&self, _: &LeaseId) -> Result<Duration> {
        unreachable!()
    }

    async fn revoke(&self, _: &LeaseId) -> Result<()> {
        unreachable!()
    }
}

fn open() -> (Arc<Mock>, Handle) {
    let mock = Arc::new(Mock::default());
    let store = kvdb_net::batched(mock.clone());
    (mock, Handle::open("mock", store, "", &Options::new()).unwrap())
}

/// Puts the keys at the same time. Returns the kind and the retry class of each error.
async fn put_all(kv: &Handle, keys: &[&str]) -> Vec<Option<(ErrorKind, Retry)>> {
    let results = join_all(keys.iter().map(|key| kv.put(key, "v").into_future())).await;
    results.into_iter().map(|result| result.err().map(|error| (error.kind().clone(), error.retry()))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_lone_call_is_sent_at_its_first_poll() {
    let (mock, kv) = open();
    for sent in [1, 3] {
        let mut put = kv.put("a", "v").into_future().boxed();
        assert!(poll!(&mut put).is_pending());
        assert_eq!(mock.log().len(), sent);
        put.await.unwrap();
        let mut get = kv.get("a").into_future().boxed();
        assert!(poll!(&mut get).is_pending());
        assert_eq!(mock.log().len(), sent + 1);
        get.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_on_one_key_keep_their_order() {
    let (_, kv) = open();
    let value = async || kv.get("k").await.unwrap().map(|pair| pair.value);
    let put = async |value: &'static str| drop(kv.put("k", value).await.unwrap());
    let delete = async { kv.delete("k").await.unwrap().value };
    // The first put of `k` is in a slow group, which the others could overtake.
    let (_, (), first, (), deleted, second, ()) =
        tokio::join!(biased; put_all(&kv, &["lone", "slow"]), put("1"), value(), put("2"), delete, value(), put("3"));
    assert_eq!((first, deleted, second), (Some("1".into()), "2".into(), None));
    assert_eq!(value().await.unwrap(), "3");
}

#[tokio::test(start_paused = true)]
async fn a_refused_put_fails_alone() {
    let (mock, kv) = open();
    let denied = Some((ErrorKind::PermissionDenied, Retry::Never));
    assert_eq!(put_all(&kv, &["lone", "a", "denied", "b"]).await, [None, None, denied, None]);
    assert_eq!(mock.log(), ["write lone", "write a denied b", "write a", "write denied", "write b"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_may_be_applied_is_not_sent_again() {
    for (key, error) in
        [("lost", (ErrorKind::Unavailable, Retry::Ambiguous)), ("full", (ErrorKind::StorageFull, Retry::Never))]
    {
        let (mock, kv) = open();
        assert_eq!(put_all(&kv, &["lone", "a", key]).await, [None, Some(error.clone()), Some(error)]);
        assert_eq!(mock.log(), ["write lone".to_owned(), format!("write a {key}")]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_put_is_not_sent_and_its_neighbours_go_on() {
    let (mock, kv) = open();
    let mut puts = ["lone", "before", "after", "a"].map(|key| kv.put(key, "v").into_future().boxed());
    for put in &mut puts {
        assert!(poll!(put).is_pending());
    }
    let [lone, before, after, a] = puts;
    drop(before);
    sleep(ROUND_TRIP / 2).await;
    drop((lone, after));
    a.await.unwrap();
    assert_eq!(mock.log(), ["write lone", "write after a"]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_stops_polling_holds_back_nobody() {
    let (_, kv) = open();
    let mut idle = ["1", "2"].map(|value| kv.put("k", value).into_future().boxed());
    for put in &mut idle {
        assert!(poll!(put).is_pending());
    }
    assert_eq!(kv.get("k").await.unwrap().unwrap().value, "2");
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_ambiguous_only_if_the_put_was_sent() {
    let (mock, kv) = open();
    let (sent, waiting) = (Some((ErrorKind::Timeout, Retry::Ambiguous)), Some((ErrorKind::Timeout, Retry::Safe)));
    assert_eq!(put_all(&kv, &["lone", "a", "silent", "a"]).await, [None, sent.clone(), sent, waiting]);
    assert_eq!(put_all(&kv, &["a"]).await, [None], "a group without callers frees its keys");
    assert_eq!(mock.log(), ["write lone", "write a silent", "write a"]);
}

#[tokio::test(start_paused = true)]
async fn groups_have_limited_sizes() {
    let (mock, kv) = open();
    let keys: Vec<String> = (0..130).map(|number| number.to_string()).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    assert!(tokio::task::unconstrained(put_all(&kv, &keys)).await.iter().all(Option::is_none));
    assert_eq!(mock.log().iter().map(|line| line.matches(' ').count()).collect::<Vec<_>>(), [1, 64, 64, 1]);

    let (mock, kv) = open();
    let puts = [("lone", 1), ("a", 200), ("b", 200), ("large", 900), ("c", 200)];
    let puts = puts.map(|(key, bytes)| kv.put(key, vec![0_u8; bytes]).into_future());
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    assert_eq!(mock.log(), ["write lone", "write a b", "write large", "write c"]);
}

#[tokio::test(start_paused = true)]
async fn silent_groups_do_not_hold_back_later_ones_until_their_timeout() {
    let (_, kv) = open();
    let began = Instant::now();
    let mut silent = Vec::new();
    for key in ["silent", "a/silent", "b/silent"] {
        let mut put = kv.put(key, "v").into_future().boxed();
        assert!(poll!(&mut put).is_pending());
        sleep(ROUND_TRIP).await;
        silent.push(put);
    }
    kv.put("k", "v").await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(2), "by the paused clock");
}

#[tokio::test(start_paused = true)]
async fn a_put_that_times_out_behind_unanswered_groups_is_never_sent() {
    let (mock, kv) = open();
    let mut silent = Vec::new();
    for key in ["silent", "a/silent", "b/silent"] {
        let mut put = kv.put(key, "v").into_future().boxed();
        assert!(poll!(&mut put).is_pending());
        sleep(ROUND_TRIP).await;
        silent.push(put);
    }
    assert_eq!(kv.put("k", "v").timeout(5 * ROUND_TRIP).await.unwrap_err().retry(), Retry::Safe);
    sleep(50 * ROUND_TRIP).await;
    assert_eq!(mock.log(), ["write silent", "write a/silent", "write b/silent"]);
}
