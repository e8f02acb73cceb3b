//! Chooses among servers that all accept writes.
//!
//! A former primary that restarts after a failover accepts writes again. So before a handle uses a server, a *survey* asks all its
//! other hosts and addresses who they are. Within one cluster, the highest timeline wins, because each promotion begins a new one:
//! see <https://www.postgresql.org/docs/current/continuous-archiving.html#BACKUP-TIMELINES>. Writable servers that cannot be
//! ranked are different stores.
//!
//! A server that doesn't answer disagrees with nobody, but it may be the real primary, and a replica can be promoted while its primary
//! is running. New handles would then choose another server than this one, so the survey is repeated in the background.

use std::cmp::Ordering;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Lookups;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::address::Address;
use crate::connection::client::Client;
use crate::connection::link::{Link, column};
use crate::connection::socket::{self, Route, within_dial};

/// A new connection waits for the other servers' answers for a fifth of `dial_timeout`, but no longer than this.
const LONGEST_GRACE: Duration = Duration::from_secs(4);
/// The pause before a survey is repeated. It doubles up to the second value, which lets a holder reach a new primary within the
/// default recovery delay, even if another host is silent.
const REPEAT: Duration = Duration::from_secs(1);
const SLOWEST_REPEAT: Duration = Duration::from_secs(5);
/// The pause after a rejected login, which each survey adds to that server's log. It still leaves a holder one keep-alive within the
/// default recovery delay.
const REPEAT_AFTER_REJECTION: Duration = Duration::from_secs(8);

/// What a server says about itself. A part is `None` if the server lacks it, or hides it from the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    is_replica: bool,
    /// The id of the cluster, which replicas share with their primary.
    system: Option<i64>,
    timeline: Option<i64>,
    /// The start time in microseconds. It tells servers apart that were cloned from one disk, or promoted at the same time.
    started: Option<i64>,
}

impl Identity {
    async fn read(link: &Link) -> Result<Self> {
        // A rejected statement closes a pooled connection, so the privileges are checked first.
        const PRIVILEGES: &str = "SELECT pg_is_in_recovery() AS is_replica,
            has_function_privilege('pg_control_system()', 'EXECUTE') AS system,
            has_function_privilege('pg_postmaster_start_time()', 'EXECUTE') AS started,
            CASE WHEN pg_is_in_recovery() THEN has_function_privilege('pg_control_recovery()', 'EXECUTE')
            ELSE has_function_privilege('pg_walfile_name(pg_lsn)', 'EXECUTE')
                AND has_function_privilege('pg_current_wal_insert_lsn()', 'EXECUTE') END AS timeline";
        let allowed = link.row(PRIVILEGES, &[]).await?;
        let is_replica = column(&allowed, "is_replica")?;
        let part = |name, sql| column(&allowed, name).map(|is_allowed| if is_allowed { sql } else { "NULL" });
        let system = part("system", "(pg_control_system()).system_identifier")?;
        let started = part("started", "extract(epoch FROM pg_postmaster_start_time()) * 1000000")?;
        let timeline = if is_replica {
            part("timeline", "(pg_control_recovery()).min_recovery_end_timeline")?
        } else {
            part("timeline", "('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)")?
        };
        let ask = async |system: &str, timeline: &str| {
            let sql = format!(
                "SELECT ({system})::bigint AS system, ({timeline})::bigint AS timeline, ({started})::bigint AS started"
            );
            link.row(&sql, &[]).await
        };
        let row = match ask(system, timeline).await {
            // A hosted server with its own kind of storage can have these functions, and still refuse them.
            Err(_) if !link.is_closed() => ask("NULL", "NULL").await?,
            row => row?,
        };
        Ok(Self {
            is_replica,
            system: column(&row, "system")?,
            timeline: column(&row, "timeline")?,
            started: column(&row, "started")?,
        })
    }

    /// Compares the timelines of two servers of one cluster.
    fn rank(&self, other: &Self) -> Option<Ordering> {
        (self.system? == other.system?).then_some(self.timeline?.cmp(&other.timeline?))
    }
}

/// One server's reply to a survey.
#[derive(Clone, Debug)]
struct Answer {
    host: Address,
    peer: Option<SocketAddr>,
    identity: Identity,
}

impl Answer {
    fn name(&self) -> String {
        let host = self.host.to_string();
        match self.peer.filter(|peer| peer.to_string() != host) {
            Some(peer) => format!("{host} ({})", peer.ip()),
            None => host,
        }
    }
}

/// How completely a survey was answered, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Turnout {
    Complete,
    /// A server has rejected the login, perhaps only during a change of password.
    Rejected,
    /// A server is down or slow.
    Silent,
}

#[derive(Debug)]
struct Survey {
    answers: Vec<Answer>,
    turnout: Turnout,
}

impl Survey {
    fn may_find_a_successor(&self, own: &Answer) -> bool {
        self.turnout != Turnout::Complete || self.answers.iter().any(|answer| answer.identity != own.identity)
    }

    /// Returns the pause before the next survey, which is `usual` unless a server has rejected the login.
    fn pause(&self, usual: Duration) -> Duration {
        if self.turnout == Turnout::Rejected { REPEAT_AFTER_REJECTION } else { usual }
    }
}

/// What a handle has learned about its servers.
#[derive(Debug)]
pub(crate) struct Primaries {
    /// Separate from the handle's lookups, so that a slow name of another host doesn't fail its calls.
    lookups: Lookups,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The server that the handle's connections lead to.
    chosen: Option<Identity>,
    /// The server with the highest timeline since the last complete survey.
    highest: Option<Answer>,
    /// Repeats the survey for `chosen`.
    repeating: JoinSet<()>,
}

impl Primaries {
    pub(crate) fn new(dial_timeout: Duration) -> Self {
        Self { lookups: Lookups::new(dial_timeout), known: Mutex::default() }
    }
}

/// Checks a new connection to `host` against the handle's other servers. A replica passes, because its caller rejects it.
///
/// # Errors
/// Returns `Unavailable` for a former primary. If two servers are different stores, the error is `InvalidConfig` for a new handle,
/// and `Unavailable` for one that has worked before, because its servers may be in the middle of a failover.
pub(crate) async fn check(client: &Arc<Client>, host: &Address, link: &Link) -> Result<()> {
    let own = Answer { host: host.clone(), peer: link.peer, identity: Identity::read(link).await? };
    let is_chosen = client.primaries.known.lock().chosen == Some(own.identity);
    if own.identity.is_replica || (is_chosen && client.is_connected()) {
        return Ok(());
    }
    let highest = client.primaries.known.lock().highest.as_ref().map(|highest| highest.identity);
    // After a failover the old primary is often silent, and it cannot outrank its successor.
    let is_promoted = highest.is_some_and(|highest| own.identity.rank(&highest) == Some(Ordering::Greater));
    let grace = if is_promoted { Duration::ZERO } else { LONGEST_GRACE.min(client.config.dial_timeout / 5) };
    // This server has replied, so the wait for the others is no outage.
    client.gate.expect_pause(grace);
    let survey = survey(client, &own, grace).await;
    client.gate.expect_pause(Duration::ZERO);
    let mut known = client.primaries.known.lock();
    known.judge(client, &own, &survey)?;
    if known.chosen.replace(own.identity) != Some(own.identity) {
        client.leave_links(|_| true);
    }
    known.repeating = JoinSet::new();
    if survey.may_find_a_successor(&own) {
        known.repeating.spawn(repeat(Arc::downgrade(client), own, survey.pause(REPEAT)));
    }
    Ok(())
}

/// Repeats the survey for the chosen server until that server has lost, or no other can replace it.
async fn repeat(client: Weak<Client>, own: Answer, mut pause: Duration) {
    loop {
        sleep(pause).await;
        let Some(client) = client.upgrade().filter(|client| client.gate.check().is_ok()) else { return };
        let survey = survey(&client, &own, SLOWEST_REPEAT).await;
        if client.primaries.known.lock().judge(&client, &own, &survey).is_err() || !survey.may_find_a_successor(&own) {
            return;
        }
        pause = survey.pause(SLOWEST_REPEAT.min(2 * pause));
    }
}

impl Known {
    /// Decides whether the handle may use `own`. If it may not, its connections to that server get no more calls.
    fn judge(&mut self, client: &Client, own: &Answer, survey: &Survey) -> Result<()> {
        if survey.turnout == Turnout::Complete {
            self.highest = None;
        }
        for answer in survey.answers.iter().chain([own]).filter(|answer| answer.identity.rank(&own.identity).is_some())
        {
            let rank = self.highest.as_ref().and_then(|highest| answer.identity.rank(&highest.identity));
            if rank.is_none_or(Ordering::is_gt) {
                self.highest = Some(answer.clone());
            }
        }
        let successor =
            self.highest.as_ref().filter(|highest| own.identity.rank(&highest.identity) == Some(Ordering::Less));
        let is_rival = |other: &&Answer| {
            !other.identity.is_replica
                && other.identity != own.identity
                && own.identity.rank(&other.identity).is_none_or(Ordering::is_eq)
        };
        let error = match (successor, survey.answers.iter().find(is_rival)) {
            (Some(successor), _) => replaced(own, successor),
            (None, Some(rival)) => two_stores(client, own, rival),
            (None, None) => return Ok(()),
        };
        if self.chosen.take_if(|chosen| *chosen == own.identity).is_some() {
            client.leave_links(|_| true);
        }
        Err(error)
    }
}

fn replaced(own: &Answer, successor: &Answer) -> Error {
    let message = format!(
        "{} is a former primary, because {} has a later timeline. Make the current primary reachable. If you have restored \
         the cluster, rebuild the other servers or remove them from the URI",
        own.name(),
        successor.name()
    );
    Error::new(ErrorKind::Unavailable, message)
}

fn two_stores(client: &Client, own: &Answer, rival: &Answer) -> Error {
    let message = format!(
        "the endpoints belong to different stores: both {} and {} accept writes, and neither has replaced the other; list only \
         one primary and its replicas",
        own.name(),
        rival.name()
    );
    let kind = if client.maintained.load(Relaxed) { ErrorKind::Unavailable } else { ErrorKind::InvalidConfig };
    Error::new(kind, message)
}

/// Asks every server except `own`, for at most `limit`.
async fn survey(client: &Client, own: &Answer, limit: Duration) -> Survey {
    let answers = Mutex::new(Vec::new());
    let hosts = client.hosts.servers().iter().map(|host| ask_host(client, &host.address, own, &answers));
    let turnout = if limit.is_zero() { None } else { timeout(limit, join_all(hosts)).await.ok() };
    let turnout = turnout.and_then(|hosts| hosts.into_iter().max()).unwrap_or(Turnout::Silent);
    Survey { answers: std::mem::take(&mut *answers.lock()), turnout }
}

/// Asks each address of a host. IPv4 and IPv6 lead to the same servers, so the answers of either version are enough.
async fn ask_host(client: &Client, host: &Address, own: &Answer, answers: &Mutex<Vec<Answer>>) -> Turnout {
    let ask = async |mut route: Route| {
        let peer = route.peer();
        if *host == own.host && peer == own.peer {
            return Turnout::Complete;
        }
        let asking = async { Identity::read(&client.login.to(host, &mut route).await?).await };
        match within_dial(client.config.dial_timeout, asking).await {
            Ok(identity) => {
                answers.lock().push(Answer { host: host.clone(), peer, identity });
                Turnout::Complete
            }
            Err(error) if error.is_transient() => Turnout::Silent,
            Err(_) => Turnout::Rejected,
        }
    };
    if let Some(path) = host.socket() {
        return ask(Route::Unix(path)).await;
    }
    let Ok(addresses) = socket::resolve(host, &client.primaries.lookups).await else { return Turnout::Silent };
    let ask_all = async |is_ipv4: bool| {
        let peers = addresses.iter().copied().filter(|peer| peer.is_ipv4() == is_ipv4);
        let routes = peers.map(|peer| Route::Tcp { peer, has_siblings: false, unused: None });
        join_all(routes.map(&ask)).await.into_iter().max().unwrap_or(Turnout::Silent)
    };
    let mut ipv4 = std::pin::pin!(ask_all(true));
    let mut ipv6 = std::pin::pin!(ask_all(false));
    tokio::select! {
        first = &mut ipv4 => if first == Turnout::Complete { first } else { first.min(ipv6.await) },
        first = &mut ipv6 => if first == Turnout::Complete { first } else { first.min(ipv4.await) },
    }
}

/// Fails on a replica, so that the next host is tried.
pub(crate) async fn check_primary(link: Link) -> Result<Link> {
    if column(&link.row("SELECT pg_is_in_recovery() AS replica", &[]).await?, "replica")? {
        return Err(Error::new(ErrorKind::Unavailable, "the server is a read-only replica: name the primary"));
    }
    Ok(link)
}
