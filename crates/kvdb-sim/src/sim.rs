//! A simulation: one store, its clients, and the faults that a test causes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use kvdb_core::internal::random::{self, Generator, Seeded};
use kvdb_core::options::duration;
use kvdb_core::{Backend, Capabilities, Error, ErrorKind, Handle, Options, Result};
use parking_lot::Mutex;

use crate::Profile;
use crate::connection::Connection;
use crate::inject::Injected;
use crate::network::{Link, SharedLink, Wire};
use crate::store::{Owner, Store};

/// How many events a failed test shows.
const SHOWN: usize = 25;

/// The wall clock at the start: 2030-01-01, 00:00 UTC.
const START: Duration = Duration::from_secs(1_893_456_000);

/// A simulated store with named clients. Each client is an ordinary [`Handle`] with the real engine.
///
/// Time is tokio's, so under `#[tokio::test(start_paused = true)]` TTLs, timeouts and retries take no real time. Each request
/// and each reply travels for 1 or 2 ms of that time.
///
/// When a simulation is dropped, it prints its seed and the end of its [timeline](Sim::timeline).
/// `cargo test` shows them for a test that failed.
///
/// # Panics
/// The constructors panic outside of a tokio runtime. A method that causes a fault panics if no client has the name.
#[derive(Debug)]
pub struct Sim {
    pub(crate) profile: Profile,
    seed: u64,
    store: Arc<Store>,
    clients: Mutex<Clients>,
    /// Chooses the random faults, and nothing else.
    pub(crate) dice: Generator,
    /// Whether the report has been taken, in which case dropping prints nothing.
    is_reported: AtomicBool,
    _seeded: Seeded,
}

#[derive(Debug, Default)]
struct Clients {
    by_name: BTreeMap<String, Client>,
    handles: usize,
    is_down: bool,
}

impl Clients {
    #[track_caller]
    #[allow(clippy::panic, reason = "a test with a misspelled name must not pass without its fault")]
    fn named(&mut self, name: &str) -> &mut Client {
        let opened = Vec::from_iter(self.by_name.keys().cloned());
        let Some(client) = self.by_name.get_mut(name) else {
            panic!("no client is called {name:?}; `Sim::client` has opened {opened:?}");
        };
        client
    }
}

/// A named client. Each start after a crash gives it a new link.
#[derive(Debug)]
struct Client {
    link: Arc<SharedLink>,
    /// The number of that link.
    number: usize,
    /// The links of the client's crashed processes, whose writes may still be in flight.
    earlier: Vec<Weak<SharedLink>>,
    /// The faults that were caused since its crash. The next link starts with them.
    since_crash: Link,
}

impl Client {
    fn all_links(&self) -> impl Iterator<Item = Arc<SharedLink>> {
        self.earlier.iter().filter_map(Weak::upgrade).chain([Arc::clone(&self.link)])
    }

    fn restart(&mut self, link: Arc<SharedLink>, number: usize) {
        link.change(|link| *link = Link { has_crashed: false, ..std::mem::take(&mut self.since_crash) });
        self.earlier.push(Arc::downgrade(&self.link));
        self.link = link;
        self.number = number;
    }
}

impl Default for Sim {
    fn default() -> Self {
        Self::new()
    }
}

impl Sim {
    /// Starts an empty store that acts like `mem:`, with the seed 0.
    #[must_use]
    pub fn new() -> Self {
        Self::like(Profile::default())
    }

    /// Starts an empty store that acts like a real store, with the seed 0.
    #[must_use]
    pub fn like(profile: Profile) -> Self {
        Self::with_seed(profile, 0)
    }

    /// Starts an empty store with a seed. The seed determines the random faults, the latencies, how late leases expire
    /// within their slack, and the handles' random numbers. The same seed may behave differently in another release.
    ///
    /// On a current-thread runtime with paused time, runs are deterministic unless the test has its own randomness,
    /// such as `select!` without `biased`. Periodic jobs, the ids and due times of queued jobs, and lock records follow
    /// a wall clock that starts at 2030-01-01, 00:00 UTC.
    #[must_use]
    pub fn with_seed(profile: Profile, seed: u64) -> Self {
        let seeded = random::seed_thread(seed);
        let random = Generator::of_thread();
        Self {
            profile,
            seed,
            store: Store::start(Duration::from_millis(random.within(profile.expiry_lag())), random),
            clients: Mutex::default(),
            dice: Generator::from_seed(!seed),
            is_reported: AtomicBool::new(false),
            _seeded: seeded,
        }
    }

    /// Opens a handle of the client `name`, without a domain. Handles of one name share their faults, as the handles of one
    /// process do. After a crash, this starts the client again, with only the faults that were caused since the crash.
    ///
    /// # Errors
    /// `InvalidConfig` outside of a tokio runtime.
    pub fn client(&self, name: &str) -> Result<Handle> {
        self.client_with(name, "", &Options::new())
    }

    /// Like [`Sim::client`], with a domain and the options that all stores have, such as `timeout` and `lock_ttl`.
    /// [`Profile::Postgres`] and [`Profile::Redis`] also take `recovery_delay`. Any other option, including `domain`, is ignored with a warning
    /// in the log and in the timeline.
    ///
    /// # Errors
    /// Fails if [`Handle::open`] fails.
    pub fn client_with(&self, name: &str, domain: &str, options: &Options) -> Result<Handle> {
        self.warn_of_ignored(name, domain, options)?;
        let backend = self.backend_with(name, options)?;
        let kv = self.store.random.enter(|| Handle::open(self.profile.name(), backend, domain, options))?;
        let timeline = Arc::clone(&self.store.timeline);
        let began = timeline.began;
        kvdb_core::internal::set_clock(&kv, move || UNIX_EPOCH + START + began.elapsed());
        let name = name.to_owned();
        kvdb_core::internal::trace_locks(&kv, move |change, lock, token| {
            // The idle workers of a queue take this lock for each job.
            if !lock.ends_with("/turn") {
                timeline.effect(format_args!("{name}: {change} the lock `{lock}`, token {token}"));
            }
        });
        Ok(kv)
    }

    fn warn_of_ignored(&self, client: &str, domain: &str, options: &Options) -> Result<()> {
        for (option, value) in options.backend_config::<BTreeMap<String, String>>()? {
            let advice = match option.as_str() {
                // A test that runs on several profiles passes the same options to each.
                "batch" | "recovery_delay" => continue,
                "domain" if value == domain => continue,
                "domain" => "pass the domain as the second argument of `client_with`",
                _ => "it is not one of the options that all stores have",
            };
            let warning = format!("{client}: the simulator ignores the option `{option}`; {advice}");
            tracing::warn!(target: "kvdb::notice", "{warning}");
            self.store.timeline.effect(format_args!("{warning}"));
        }
        Ok(())
    }

    /// Exempts a client from random faults and outages, so a test can always observe the store through it. The client
    /// is still affected by faults that target it by name, and by [`Sim::lose_writes`].
    #[track_caller]
    pub fn spare(&self, client: &str) {
        self.clients.lock().named(client).link.change(|link| {
            link.is_spared = true;
            link.is_refused = false;
        });
    }

    /// Connects the client `name` without an engine, for tests that put a decorator between the two.
    #[must_use]
    pub fn backend(&self, name: &str) -> Arc<dyn Backend> {
        self.connect(name, self.profile.recovery_delay())
    }

    /// Like [`Sim::backend`], but honours the `recovery_delay` option on [`Profile::Postgres`] and [`Profile::Redis`].
    ///
    /// # Errors
    /// `InvalidConfig` if the option is not a duration.
    pub fn backend_with(&self, name: &str, options: &Options) -> Result<Arc<dyn Backend>> {
        let Some(text) = self.profile.recovery_delay().and(options.get("recovery_delay")) else {
            return Ok(self.backend(name));
        };
        let invalid = |error| Error::new(ErrorKind::InvalidConfig, format!("option `recovery_delay`: {error}"));
        Ok(self.connect(name, Some(duration::parse(text).map_err(invalid)?)))
    }

    fn connect(&self, name: &str, recovery_delay: Option<Duration>) -> Arc<dyn Backend> {
        if let Some(delay) = recovery_delay.filter(|_| self.profile == Profile::Redis) {
            self.store.record_delay(delay);
        }
        let Clients { by_name, handles, is_down } = &mut *self.clients.lock();
        *handles += 1;
        let new_link = || Arc::new(SharedLink::new(name, self.profile, &self.store));
        let client = by_name.entry(name.to_owned()).or_insert_with(|| Client {
            link: new_link(),
            number: *handles,
            earlier: Vec::new(),
            since_crash: Link::default(),
        });
        if client.link.now().has_crashed {
            client.restart(new_link(), *handles);
        }
        let Client { link, number, .. } = client;
        link.change(|link| link.is_refused = *is_down && !link.is_spared);
        let (profile, owner) = (self.profile, Owner { name: name.into(), link: *number, handle: *handles });
        let connection = Connection {
            store: Arc::clone(&self.store),
            profile,
            owner,
            gate: Arc::default(),
            knows_shortest_ttl: AtomicBool::new(false),
            recovery_delay: recovery_delay.unwrap_or_default(),
            epoch: AtomicU64::new(self.store.epoch()),
        };
        let skips_states = !profile.capabilities().contains(Capabilities::ORDERED_UPDATES);
        Arc::new(Injected::new(Arc::new(connection), Arc::new(Wire { link: Arc::clone(link), skips_states })))
    }

    /// Cuts a client off until [`Sim::heal`]. Its calls and keep-alives get no reply, and its watches deliver nothing. Requests
    /// that are on their way still arrive.
    #[track_caller]
    pub fn cut(&self, client: &str) {
        self.change_link(client, format_args!("cut({client:?})"), |link| {
            link.is_cut = true;
            link.connection += 1;
        });
    }

    /// Ends a client's cut, its delay and the hold of its writes. Its watches continue. Writes that were held before a crash
    /// arrive, too, even if the client has restarted.
    #[track_caller]
    pub fn heal(&self, client: &str) {
        let heal = |link: &mut Link| {
            *link = Link { is_cut: false, delay: Duration::ZERO, lost_replies: 0, holds_writes: false, ..*link };
        };
        self.change_link(client, format_args!("heal({client:?})"), heal);
        self.clients.lock().named(client).all_links().for_each(|link| link.change(heal));
    }

    /// Holds a client's writes in transit until [`Sim::heal`], and leaves its keep-alives unanswered. As a result, the
    /// client loses its locks before its writes arrive. Reads and watches keep working.
    ///
    /// With [`Profile::ZooKeeper`] a write is held for 9 s at most, because that server refuses the writes of an expired session.
    #[track_caller]
    pub fn hold_writes(&self, client: &str) {
        self.change_link(client, format_args!("hold_writes({client:?})"), |link| link.holds_writes = true);
    }

    /// Adds `delay` to the latency of a client's requests, replies and events, until [`Sim::heal`]. A request still
    /// arrives even if its call has timed out.
    #[track_caller]
    pub fn delay(&self, client: &str, delay: Duration) {
        self.change_link(client, format_args!("delay({client:?}, {delay:?})"), |link| link.delay = delay);
    }

    /// Loses the reply to the client's next write, after the store has applied the write.
    #[track_caller]
    pub fn lose_next_reply(&self, client: &str) {
        self.change_link(client, format_args!("lose_next_reply({client:?})"), |link| link.lost_replies += 1);
    }

    /// Stops a client without releasing anything: its leases expire after their TTL, and its calls return `Closed`. The
    /// test's own tasks go on until such an error or an abort ends them.
    #[track_caller]
    pub fn crash(&self, client: &str) {
        self.change_link(client, format_args!("crash({client:?})"), |link| {
            link.has_crashed = true;
            link.connection += 1;
        });
    }

    /// Ends a client's leases before their TTL, as Consul does when their node is deregistered.
    #[track_caller]
    pub fn end_leases(&self, client: &str) {
        self.store.end_leases(self.change_link(client, format_args!("end_leases({client:?})"), |_| ()));
    }

    /// Stops the store until [`Sim::recover`]. Every request is refused, and no lease expires.
    pub fn outage(&self) {
        self.store.timeline.fault(format_args!("outage()"));
        self.set_down(true);
    }

    /// Ends an outage and restarts every lease's TTL. With [`Profile::Redis`], the recovery delay begins instead, and
    /// overdue leases expire when that delay ends.
    pub fn recover(&self) {
        self.store.timeline.fault(format_args!("recover()"));
        self.set_down(false);
    }

    /// Drops the store's history, so that a watch which is behind has a gap. Consul and ZooKeeper have no history to drop.
    pub fn compact(&self) {
        self.store.timeline.fault(format_args!("compact()"));
        if self.profile.capabilities().contains(Capabilities::WATCH_RESUME) {
            // This only fails for a future revision, and `None` means the current one.
            let _ = self.store.compact(None);
        }
    }

    /// Loses the store's last `count` writes, as a failover to an asynchronous replica does. Leases are rolled back
    /// too, all connections break, and every watch has a gap. New revisions are higher than the lost ones, as on
    /// PostgreSQL. With [`Profile::Postgres`] and [`Profile::Redis`], the recovery delay begins. Redis also loses all keep-alives.
    ///
    /// Returns how many writes were lost. Writes that precede a compaction or an earlier loss are never lost.
    pub fn lose_writes(&self, count: u64) -> u64 {
        self.store.timeline.fault(format_args!("lose_writes({count})"));
        self.clients.lock().by_name.values().for_each(|client| client.link.change(|link| link.connection += 1));
        self.store.lose_writes(count)
    }

    /// Ends the simulation, and returns the seed and the faults instead of printing them.
    #[must_use]
    pub fn into_report(self) -> String {
        self.is_reported.store(true, Ordering::Relaxed);
        self.heading() + &self.store.timeline.faults()
    }

    /// Returns a line for each fault so far, and for its effects: who acquired, released or lost which lock, which lease expired,
    /// and which write was refused, was late or lost its reply.
    #[must_use]
    pub fn timeline(&self) -> String {
        self.store.timeline.last(usize::MAX)
    }

    /// Returns the seed and the end of the timeline, unless they were reported before.
    pub(crate) fn take_summary(&self) -> String {
        if self.is_reported.swap(true, Ordering::Relaxed) {
            return String::new();
        }
        let is_repeated = std::env::var_os(crate::seeds::SEED).is_some_and(|seed| !seed.is_empty());
        self.heading() + &self.store.timeline.last(if is_repeated { usize::MAX } else { SHOWN })
    }

    fn heading(&self) -> String {
        format!("kvdb::sim: Sim::with_seed(Profile::{:?}, {})\n", self.profile, self.seed)
    }

    /// Returns the names of the clients that random faults can hit.
    pub(crate) fn exposed(&self) -> Vec<String> {
        let clients = self.clients.lock();
        let exposed = clients.by_name.iter().filter(|(_, client)| !client.link.now().is_spared);
        exposed.map(|(name, _)| name.clone()).collect()
    }

    fn set_down(&self, is_down: bool) {
        let mut clients = self.clients.lock();
        clients.is_down = is_down;
        for link in clients.by_name.values().flat_map(Client::all_links).filter(|link| !link.now().is_spared) {
            link.change(|link| (link.is_refused, link.connection) = (is_down, link.connection + u64::from(is_down)));
        }
        self.store.set_down(is_down);
    }

    /// Records `fault`, applies `change` to the client's link, and returns the link's number.
    #[track_caller]
    fn change_link(&self, client: &str, fault: fmt::Arguments<'_>, change: impl Fn(&mut Link)) -> usize {
        let mut clients = self.clients.lock();
        let client = clients.named(client);
        self.store.timeline.fault(fault);
        if client.link.now().has_crashed {
            change(&mut client.since_crash);
        }
        client.link.change(change);
        client.number
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        eprint!("{}", self.take_summary());
    }
}
