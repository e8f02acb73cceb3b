//! Finds the primary through Redis Sentinel.
//!
//! After a failover, the old primary can accept writes for many seconds, so a keep-alive counts only if a majority of the
//! Sentinels still names its server. Two majorities always share a Sentinel, and so do a majority and a half. Other calls
//! therefore need only half of the Sentinels, provided that none disagrees.
//!
//! A single host name can stand for all Sentinels, and resolve to one that is partitioned together with the old primary. If
//! only one Sentinel is configured, it is therefore trusted only while it reaches a quorum and has recent hello messages from
//! a majority. While it is down, the peers that it has announced stand in for it. They only confirm the server in use, and never
//! choose another, because their addresses may have passed to another deployment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Attempts, SharedError, invalid};
use parking_lot::Mutex;
use redis::Value;
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::{Address, HELLO_MAX_AGE, Settings};
use crate::connection::confirmation::Verdict;
use crate::connection::socket::Connection;
use crate::error::{no_quorum, unexpected};
use crate::script::Values;

/// The minimum time to wait for the other Sentinels after the first reply.
const GRACE: Duration = Duration::from_secs(1);

/// The minimum time between two connection attempts. Without it, each write would dial a Sentinel that is down or partitioned.
const REDIAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Sentinels {
    settings: Arc<Settings>,
    name: String,
    all: Vec<Sentinel>,
    /// The number of Sentinels that a majority refers to. For stand-ins, it includes the configured one.
    voters: usize,
    /// Whether the last query ended without a majority.
    lacked_majority: AtomicBool,
    /// Never locked across an await.
    reserve: Mutex<Reserve>,
}

/// The peers of the only configured Sentinel.
#[derive(Debug, Default)]
struct Reserve {
    addresses: Vec<Address>,
    /// Exists only while the configured Sentinel fails, so that a healthy handle needs no further connections.
    stand_ins: Option<Arc<Sentinels>>,
}

#[derive(Debug)]
struct Sentinel {
    address: Address,
    contact: Arc<Mutex<Contact>>,
    /// A connection attempt continues even after the other Sentinels have replied.
    attempts: Attempts,
}

/// What the last attempt to connect to a Sentinel has left.
#[derive(Debug, Default)]
enum Contact {
    #[default]
    None,
    Open {
        at: Instant,
        connection: Arc<Connection>,
    },
    Failed {
        at: Instant,
        error: SharedError,
    },
}

/// The primary that the Sentinels name.
pub(crate) struct Choice {
    pub(crate) primary: Address,
    /// `Majority` or `Half`.
    verdict: Verdict,
}

impl Choice {
    fn judge(self, server: &Address) -> Verdict {
        if self.primary == *server { self.verdict } else { Verdict::Replaced }
    }
}

/// The reply of one Sentinel.
struct Vote {
    primary: Address,
    /// Whether the Sentinel reports that it has lost contact with enough peers for a failover.
    is_outnumbered: bool,
    /// Whether it is the only configured Sentinel, and is in contact with too few peers to confirm a lease.
    lacks_quorum: bool,
}

/// How many Sentinels one of them knows, including itself.
struct Peers {
    known: usize,
    /// Those with a recent hello message.
    heard: usize,
    /// Those that are heard, and not flagged as down.
    live: usize,
}

impl Sentinel {
    fn present(&self) -> Option<Arc<Connection>> {
        match &*self.contact.lock() {
            Contact::Open { connection: open, .. } if !open.is_closed() && !open.is_silent() => Some(Arc::clone(open)),
            Contact::None | Contact::Open { .. } | Contact::Failed { .. } => None,
        }
    }

    /// Drops the connection, so that the next one reaches another of the host's addresses, or is load-balanced again.
    fn leave(&self, left: &Arc<Connection>) {
        if let Some(peer) = left.peer {
            kvdb_net::avoid(peer);
        }
        let mut contact = self.contact.lock();
        if let Contact::Open { at, connection } = &*contact
            && Arc::ptr_eq(connection, left)
            && at.elapsed() >= REDIAL
        {
            *contact = Contact::None;
        }
    }

    async fn connection(&self, settings: &Arc<Settings>) -> Result<Arc<Connection>> {
        if let Some(open) = self.present() {
            return Ok(open);
        }
        if let Contact::Failed { at, error } = &*self.contact.lock()
            && at.elapsed() < REDIAL
        {
            return Err(error.error());
        }
        let settings = Arc::clone(settings);
        let address = self.address.clone();
        let contact = Arc::clone(&self.contact);
        let connect = async move {
            let opened = Connection::to_sentinel(&settings, &address).await.map(Arc::new).map_err(SharedError::new);
            *contact.lock() = match &opened {
                Ok(open) => Contact::Open { at: Instant::now(), connection: Arc::clone(open) },
                Err(error) => Contact::Failed { at: Instant::now(), error: error.clone() },
            };
            opened.map_err(|error| error.error())
        };
        // Boxed, because connecting is rare and its future is large.
        Box::pin(self.attempts.make(|| self.present(), connect)).await
    }
}

impl Sentinels {
    /// Returns `None` for a handle without Sentinels.
    pub(crate) fn new(settings: &Arc<Settings>) -> Option<Self> {
        Some(Self::at(settings, settings.config.master_name.clone()?, &settings.addresses))
    }

    fn at(settings: &Arc<Settings>, name: String, addresses: &[Address]) -> Self {
        let sentinel = |address: &Address| Sentinel {
            address: address.clone(),
            contact: Arc::default(),
            attempts: Attempts::default(),
        };
        Self {
            settings: Arc::clone(settings),
            name,
            all: addresses.iter().map(sentinel).collect(),
            voters: addresses.len(),
            lacked_majority: AtomicBool::new(false),
            reserve: Mutex::default(),
        }
    }

    /// Returns whether `server` is still the primary. If the only configured Sentinel fails or is late, asks its peers too.
    pub(crate) async fn verdict(&self, server: &Address) -> Result<Verdict> {
        if self.reserve.lock().addresses.is_empty() {
            return Ok(self.choice().await?.judge(server));
        }
        let is_connected = self.all.iter().any(|sentinel| sentinel.present().is_some());
        let late_peers = async {
            if is_connected {
                sleep(GRACE).await;
            }
            self.stand_ins().choice().await
        };
        let choice = tokio::select! {
            biased;
            configured = self.choice() => match configured {
                Ok(choice) => choice,
                Err(error) => self.stand_ins().choice().await.map_err(|_| error)?,
            },
            Ok(choice) = late_peers => choice,
        };
        Ok(choice.judge(server))
    }

    fn stand_ins(&self) -> Arc<Self> {
        let Reserve { addresses, stand_ins } = &mut *self.reserve.lock();
        Arc::clone(stand_ins.get_or_insert_with(|| {
            Arc::new(Self { voters: addresses.len() + 1, ..Self::at(&self.settings, self.name.clone(), addresses) })
        }))
    }

    /// Asks all Sentinels concurrently, and returns the primary that a majority names, or an undisputed half.
    pub(crate) async fn choice(&self) -> Result<Choice> {
        let start = Instant::now();
        let mut end = start + self.settings.connector.timeout;
        let connected = self.all.iter().filter_map(Sentinel::present).count();
        let expects_half = self.voters.is_multiple_of(2) && connected <= self.voters / 2;
        // Sentinels that were missing the last time, and still have no connection, must not delay each write.
        let settles_for_half = expects_half && self.lacked_majority.load(Ordering::Relaxed);
        let mut replies: FuturesUnordered<_> =
            self.all.iter().map(|sentinel| self.ask(sentinel, expects_half)).collect();
        let mut votes: Vec<Vote> = Vec::new();
        let mut failure = None;
        while let Ok(Some(reply)) = timeout_at(end, replies.next()).await {
            match reply {
                Ok(vote) if vote.lacks_quorum => {
                    let verdict = Verdict::Half(SharedError::new(no_quorum(&self.name)));
                    return Ok(Choice { primary: vote.primary, verdict });
                }
                Ok(vote) => {
                    if 1 + votes.iter().filter(|other| other.primary == vote.primary).count() > self.voters / 2 {
                        self.lacked_majority.store(false, Ordering::Relaxed);
                        return Ok(Choice { primary: vote.primary, verdict: Verdict::Majority });
                    }
                    votes.push(vote);
                    if settles_for_half && self.named_by_half(&votes).is_some() {
                        break;
                    }
                    end = end.min(Instant::now() + GRACE.max(start.elapsed()));
                }
                Err(error) if failure.as_ref().is_none_or(Error::is_transient) => failure = Some(error),
                Err(_) => {}
            }
        }
        self.lacked_majority.store(true, Ordering::Relaxed);
        let error = self.no_majority(votes.len(), failure, start);
        match self.named_by_half(&votes) {
            Some(primary) => Ok(Choice { primary: primary.clone(), verdict: Verdict::Half(SharedError::new(error)) }),
            None => Err(error),
        }
    }

    /// Returns the primary if half of the Sentinels have voted, all for the same one. The URI may not list every Sentinel, so
    /// one that is outnumbered does not count.
    fn named_by_half<'a>(&self, votes: &'a [Vote]) -> Option<&'a Address> {
        let primary = &votes.first()?.primary;
        let is_undisputed = votes.iter().all(|vote| vote.primary == *primary && !vote.is_outnumbered);
        (is_undisputed && 2 * votes.len() == self.voters).then_some(primary)
    }

    fn no_majority(&self, votes: usize, failure: Option<Error>, start: Instant) -> Error {
        match failure {
            Some(error) if votes == 0 && !error.is_transient() => error,
            failure => {
                let mut cause = failure.map(|error| format!("; {}", error.message())).unwrap_or_default();
                if let Some(error) = self.settings.sentinel_lookups.unanswered(1, Duration::ZERO) {
                    cause += &format!("; {error}");
                } else if cause.is_empty() && start.elapsed() >= self.settings.connector.timeout {
                    cause += "; if they are only slow, raise `dial_timeout`";
                }
                let counts = format!("{votes} of {} replied", self.voters);
                let message = format!("no majority of the Sentinels names one primary ({counts}){cause}");
                Error::new(ErrorKind::Unavailable, message)
            }
        }
    }

    /// Waits until the current call is out of time, while too many names are unresolved for a majority.
    pub(crate) async fn until_unresolved(&self) -> Error {
        let error = self.settings.sentinel_lookups.until_late(self.all.len().div_ceil(2)).await;
        // A call that outlasts `dial_timeout` has failed to find a majority, as it does if the Sentinels are silent.
        if self.settings.config.timeout > self.settings.connector.timeout {
            return Error::new(ErrorKind::Unavailable, error.to_string());
        }
        error.into()
    }

    pub(crate) fn close(&self) {
        self.all.iter().for_each(|sentinel| *sentinel.contact.lock() = Contact::None);
        *self.reserve.lock() = Reserve::default();
    }

    async fn ask(&self, sentinel: &Sentinel, expects_half: bool) -> Result<Vote> {
        let connection = sentinel.connection(&self.settings).await?;
        connection.expect_reply(0);
        let is_alone = self.voters == 1;
        let mut commands = redis::pipe();
        if self.settings.config.sentinel_quorum_check {
            if is_alone {
                commands.cmd("SENTINEL").arg("CKQUORUM").arg(&self.name);
            }
            if is_alone || expects_half {
                commands.cmd("SENTINEL").arg("SENTINELS").arg(&self.name);
            }
        }
        // Ask for the address last, so that it reflects every hello message that was counted.
        commands.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.name);
        let mut replies = self.settings.within_dial(connection.ask_all(&commands)).await?;
        let mut reply = Values::of(connection.checked(replies.pop().ok_or_else(unexpected)?)?)?;
        let mut lacks_quorum = false;
        if let [quorum, peers] = replies.as_slice() {
            lacks_quorum = is_partitioned(quorum, peers);
            if lacks_quorum {
                sentinel.leave(&connection);
                if !Peers::read(peers).prevent_failover() {
                    return Err(no_quorum(&self.name));
                }
            }
            let addresses = entries(peers)
                .iter()
                .map(|peer| sentinel.address.announced(field(peer, "ip")?, field(peer, "port")?).ok());
            // A list with a hole would make a majority too small.
            let addresses = addresses.collect::<Option<_>>().unwrap_or_default();
            *self.reserve.lock() = Reserve { addresses, stand_ins: None };
        }
        if reply.is_empty() {
            return Err(invalid(format!(
                "the Sentinel {} has no primary called `{}`: `SENTINEL MASTERS` lists the names",
                sentinel.address,
                self.name.escape_debug()
            )));
        }
        Ok(Vote {
            primary: sentinel.address.announced(&reply.text()?, &reply.text()?)?,
            is_outnumbered: replies.last().map(Peers::read).is_some_and(|peers| 2 * peers.heard < peers.known),
            lacks_quorum,
        })
    }
}

impl Peers {
    /// Reads the reply to `SENTINEL SENTINELS`. A permission error counts as a Sentinel without peers.
    fn read(reply: &Value) -> Self {
        let others = entries(reply);
        let heard = || others.iter().filter(|peer| hello_age(peer).is_none_or(|age| age <= HELLO_MAX_AGE));
        let is_up = |peer: &&Value| !field(peer, "flags").is_some_and(|flags| flags.contains("s_down"));
        Self { known: 1 + others.len(), heard: 1 + heard().count(), live: 1 + heard().filter(is_up).count() }
    }

    /// Returns whether the Sentinels that are out of contact are too few to elect a leader. An empty list may be a denied one.
    const fn prevent_failover(&self) -> bool {
        self.known > 1 && 2 * self.live >= self.known
    }
}

fn entries(peers: &Value) -> &[Value] {
    peers.as_sequence().unwrap_or_default()
}

fn field<'a>(peer: &'a Value, name: &str) -> Option<&'a str> {
    let is_wanted = |found: &Value| matches!(found, Value::BulkString(found) if found == name.as_bytes());
    match peer.as_map_iter()?.find(|(found, _)| is_wanted(found))? {
        (_, Value::BulkString(value)) => str::from_utf8(value).ok(),
        _ => None,
    }
}

/// Returns whether the replies to `CKQUORUM` and `SENTINELS` indicate a partition. A permission error does not count as one.
///
/// `CKQUORUM` counts all peers that are not flagged as down. But a Sentinel in TILT mode flags nobody, and after a partition a peer
/// answers pings before its hello message announces the new primary. See `sentinelIsQuorumReachable` and
/// `sentinelProcessHelloMessage` in <https://github.com/redis/redis/blob/7.0/src/sentinel.c>.
fn is_partitioned(quorum: &Value, peers: &Value) -> bool {
    if matches!(quorum, Value::ServerError(error) if error.code() == "NOQUORUM") {
        return true;
    }
    let peers = Peers::read(peers);
    peers.heard <= peers.known / 2
}

/// Returns the age of a peer's last hello message. The age is negative if the Sentinel's clock has stepped back since then. Such
/// a message can be of any age, so it counts as too old.
fn hello_age(peer: &Value) -> Option<Duration> {
    let milliseconds: i64 = field(peer, "last-hello-message")?.parse().ok()?;
    Some(u64::try_from(milliseconds).map_or(Duration::MAX, Duration::from_millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_partitioned_with(ages: [&str; 2]) -> bool {
        let bulk = |text: &str| Value::BulkString(text.into());
        let peers = ages.map(|age| Value::Array(vec![bulk("last-hello-message"), bulk(age)]));
        is_partitioned(&Value::Okay, &Value::Array(peers.into()))
    }

    #[test]
    fn a_peer_with_a_negative_hello_age_is_silent() {
        assert!(is_partitioned_with(["-1", "-3600000"]));
        assert!(is_partitioned_with(["-1", "5001"]));
        assert!(!is_partitioned_with(["-1", "0"]));
        assert!(!is_partitioned_with(["5001", "5000"]));
    }
}
