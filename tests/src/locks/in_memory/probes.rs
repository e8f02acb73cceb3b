//! Tests how the calls that wait for one lock take turns to probe the store after an outage (contract 8.3).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvdb::Operation;
use kvdb::prelude::*;
use kvdb::recipes::{Election, LockInspector};
use kvdb::sim::{Profile, Sim};
use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
use tokio::runtime;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;
use tracing::instrument::WithSubscriber;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than both a call's timeout and a lock's TTL.
const OUTAGE: Duration = Duration::from_secs(25);
const WAIT: Duration = Duration::from_secs(200);
const CONCURRENT_PROBES: usize = 4;

type Calls = FuturesUnordered<BoxFuture<'static, Result<()>>>;

/// Records the highest number of probes in flight. Each probe holds a clone of `in_flight`.
#[derive(Debug, Default)]
struct Probes {
    in_flight: Arc<()>,
    peak: AtomicUsize,
}

impl Interceptor for Probes {
    type Note = Option<Arc<()>>;

    fn name(&self) -> &'static str {
        "probes"
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, Self::Note> {
        if call.operation != Operation::LockHolder {
            return Before::Go(None);
        }
        self.peak.fetch_max(Arc::strong_count(&self.in_flight), Ordering::Relaxed);
        Before::Go(Some(Arc::clone(&self.in_flight)))
    }

    fn after(&self, _: Self::Note, _: &Call<'_>, _: &End<'_>) {}
}

/// Delays the first four probes of `job` forever, so that they occupy all of that lock's permits.
#[derive(Debug, Default)]
struct StuckProbes {
    /// How many probes of `job` have started.
    started: AtomicUsize,
}

impl Interceptor for StuckProbes {
    type Note = ();

    fn name(&self) -> &'static str {
        "stuck-probes"
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, ()> {
        let is_probe = call.operation == Operation::LockHolder && call.key == "job";
        if is_probe && self.started.fetch_add(1, Ordering::Relaxed) < CONCURRENT_PROBES {
            return Before::Wait(Box::pin(std::future::pending()));
        }
        Before::Go(())
    }

    fn after(&self, (): (), _: &Call<'_>, _: &End<'_>) {}
}

/// The calls whose probes are stuck.
struct Occupants {
    probes: Arc<StuckProbes>,
    calls: JoinSet<Result<()>>,
}

impl Occupants {
    /// Checks that no other call has had a turn, as it would if one of these calls had freed a permit.
    async fn assert_only_they_probed(&self) {
        sleep(SECOND).await;
        assert_eq!(self.probes.started.load(Ordering::Relaxed), CONCURRENT_PROBES);
    }
}

/// The locks `job` and `other`, which another client holds until the waiters' outage is over.
struct Contended {
    sim: Sim,
    /// The waiters' handle.
    kv: Handle,
    held: Vec<LockGuard>,
}

impl Contended {
    async fn new(profile: Profile) -> Self {
        let sim = Sim::like(profile);
        let holder = sim.client("holder").unwrap();
        let held = vec![holder.lock("job").await.unwrap(), holder.lock("other").await.unwrap()];
        Self { kv: sim.client("waiters").unwrap(), sim, held }
    }

    /// Returns a call that acquires a lock and releases it.
    fn call(&self, name: &'static str) -> BoxFuture<'static, Result<()>> {
        let kv = self.kv.clone();
        async move { kv.lock(name).wait(WAIT).await?.release().await }.boxed()
    }

    fn spawn(&self, name: &'static str) -> JoinHandle<Result<()>> {
        tokio::spawn(self.call(name))
    }

    /// Starts the calls that will occupy the permits of `job` in an outage. Their short TTL makes them probe first.
    fn occupy_permits(&self) -> Occupants {
        let probes = Arc::new(StuckProbes::default());
        self.kv.wrap(probes.clone()).unwrap();
        let mut calls = JoinSet::new();
        for _ in 0..CONCURRENT_PROBES {
            let kv = self.kv.clone();
            calls.spawn(async move { kv.lock("job").ttl(4 * SECOND).wait(2 * WAIT).await?.release().await });
        }
        Occupants { probes, calls }
    }

    /// Cuts the waiters off and frees both locks. Returns `stalled` calls for `job` that were last polled in that outage.
    async fn outage(&mut self, stalled: usize) -> Calls {
        let mut calls: Calls = (0..stalled).map(|_| self.call("job")).collect();
        let outage = async {
            sleep(5 * SECOND).await;
            self.sim.cut("waiters");
            sleep(OUTAGE).await;
        };
        tokio::select! {
            Some(ended) = calls.next() => unreachable!("a call ended during the outage: {ended:?}"),
            () = outage => {}
        }
        for lock in self.held.drain(..) {
            lock.release().await.unwrap();
        }
        // The probes in flight time out, so the stalled calls get their turns.
        sleep(OUTAGE).await;
        self.sim.heal("waiters");
        calls
    }
}

#[tokio::test(start_paused = true)]
async fn four_calls_probe_at_once_and_every_call_gets_the_lock() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::ZooKeeper, Profile::Postgres, Profile::Redis] {
        let mut locks = Contended::new(profile).await;
        let probes = Arc::new(Probes::default());
        locks.kv.wrap(probes.clone()).unwrap();
        let calls: Vec<_> = (0..30).map(|_| locks.spawn("job")).collect();
        let _none_stalled = locks.outage(0).await;
        for ended in join_all(calls).await {
            ended.unwrap().unwrap();
        }
        assert_eq!(probes.peak.load(Ordering::Relaxed), CONCURRENT_PROBES, "{profile:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_its_turn_ends_with_its_wait() {
    let mut locks = Contended::new(Profile::ZooKeeper).await;
    let occupants = locks.occupy_permits();
    let started = Instant::now();
    let call = locks.spawn("job");
    let _none_stalled = locks.outage(0).await;
    let error = call.await.unwrap().unwrap_err();
    assert!(error.is_transient() && error.key() == Some("job"), "{error}");
    assert_eq!(started.elapsed().as_secs(), WAIT.as_secs());
    occupants.assert_only_they_probed().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_its_turn_ends_when_the_handle_is_closed() {
    let mut locks = Contended::new(Profile::ZooKeeper).await;
    let occupants = locks.occupy_permits();
    let call = locks.spawn("job");
    let _none_stalled = locks.outage(0).await;
    sleep(OUTAGE).await;
    occupants.assert_only_they_probed().await;
    assert!(!call.is_finished());
    locks.kv.close().await.unwrap();
    assert_eq!(timeout(SECOND, call).await.unwrap().unwrap().unwrap_err(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_gives_up_its_turn_and_leaves_no_waiter() {
    let mut locks = Contended::new(Profile::ZooKeeper).await;
    let mut occupants = locks.occupy_permits();
    let dropped: Vec<_> = (0..CONCURRENT_PROBES).map(|_| locks.spawn("job")).collect();
    let call = locks.spawn("job");
    let _none_stalled = locks.outage(0).await;
    sleep(OUTAGE).await;
    for call in dropped {
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
    }
    occupants.assert_only_they_probed().await;
    assert!(!call.is_finished());
    occupants.calls.shutdown().await;
    timeout(5 * SECOND, call).await.unwrap().unwrap().unwrap();
    assert!(LockInspector::new(&locks.kv).list().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_leaves_no_task_behind() {
    let alive_tasks = || runtime::Handle::current().metrics().num_alive_tasks();
    let mut locks = Contended::new(Profile::ZooKeeper).await;
    locks.kv.wrap(Arc::new(StuckProbes::default())).unwrap();
    let before = alive_tasks();
    // Four calls are probing, and the others are waiting for a permit.
    let calls = locks.outage(10 * CONCURRENT_PROBES).await;
    drop(calls);
    sleep(OUTAGE).await;
    assert!(alive_tasks() <= before, "{} tasks, against {before} before the calls", alive_tasks());
}

#[tokio::test(start_paused = true)]
async fn stuck_probes_do_not_delay_another_lock() {
    let mut locks = Contended::new(Profile::ZooKeeper).await;
    let occupants = locks.occupy_permits();
    let call = locks.spawn("other");
    let _none_stalled = locks.outage(0).await;
    timeout(5 * SECOND, call).await.unwrap().unwrap().unwrap();
    occupants.assert_only_they_probed().await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_no_longer_polled_delay_neither_their_own_lock_nor_another() {
    for profile in [Profile::Etcd, Profile::Consul, Profile::ZooKeeper, Profile::Postgres, Profile::Redis] {
        let mut locks = Contended::new(profile).await;
        let calls = [locks.spawn("job"), locks.spawn("other")];
        let _stalled = locks.outage(16 * CONCURRENT_PROBES).await;
        let ended = timeout(5 * SECOND, join_all(calls)).await;
        for call in ended.unwrap_or_else(|_| unreachable!("a call is delayed on {profile:?}")) {
            call.unwrap().unwrap();
        }
    }
}

/// Records the name of each probe's span.
#[derive(Debug, Default)]
struct Spans(Mutex<Vec<Option<&'static str>>>);

impl Interceptor for Spans {
    type Note = ();

    fn name(&self) -> &'static str {
        "spans"
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, ()> {
        if call.operation == Operation::LockHolder {
            self.0.lock().unwrap().push(tracing::Span::current().metadata().map(|span| span.name()));
        }
        Before::Go(())
    }

    fn after(&self, (): (), _: &Call<'_>, _: &End<'_>) {}
}

#[tokio::test(start_paused = true)]
async fn probes_run_in_the_callers_span_even_if_its_subscriber_is_not_the_global_one() {
    let mut locks = Contended::new(Profile::Etcd).await;
    let spans = Arc::new(Spans::default());
    locks.kv.wrap(spans.clone()).unwrap();
    let call = locks.call("job");
    let request = async { call.instrument(tracing::info_span!("request")).await };
    let call = tokio::spawn(request.with_subscriber(tracing_subscriber::fmt().with_writer(std::io::sink).finish()));
    let _none_stalled = locks.outage(0).await;
    call.await.unwrap().unwrap();
    let spans = spans.0.lock().unwrap();
    assert!(!spans.is_empty() && spans.iter().all(|&span| span == Some("request")), "{spans:?}");
}

#[tokio::test(start_paused = true)]
async fn a_candidate_probes_a_slow_store_with_its_own_timeout() {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client_with("slow", "", &Options::new().set("timeout", "500ms")).unwrap();
    sim.delay("slow", Duration::from_millis(700));
    sim.outage();
    let mut campaign = Election::new(&kv, "job").timeout(5 * SECOND).campaign("").await.unwrap();
    sleep(OUTAGE).await;
    sim.recover();
    timeout(WAIT, campaign.elected()).await.unwrap().unwrap();
}

/// Fails the first lock call as if the history had been compacted during a read of the queue.
#[derive(Debug, Default)]
struct CompactedOnce(AtomicUsize);

impl Interceptor for CompactedOnce {
    type Note = ();

    fn name(&self) -> &'static str {
        "compacted-once"
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, Self::Note> {
        if call.operation == Operation::Lock && self.0.fetch_add(1, Ordering::Relaxed) == 0 {
            return Before::Refuse(Error::new(ErrorKind::Compacted { oldest: Revision::new(1) }, "compacted"));
        }
        Before::Go(())
    }

    fn after(&self, (): Self::Note, _: &Call<'_>, _: &End<'_>) {}
}

#[tokio::test(start_paused = true)]
async fn a_campaign_outlasts_a_compaction() {
    let kv = Sim::like(Profile::Etcd).client("a").unwrap();
    kv.wrap(Arc::new(CompactedOnce::default())).unwrap();
    let mut campaign = Election::new(&kv, "job").campaign("").await.unwrap();
    timeout(WAIT, campaign.elected()).await.unwrap().unwrap();
}
