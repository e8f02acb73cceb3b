//! Finds the primary through Redis Sentinel.
//!
//! After a failover, the old primary can accept writes for many seconds, so a keep-alive counts only if a majority of the
//! Sentinels still names its server. A new primary is used only if a majority names it, and two majorities always share a
//! Sentinel.
//!
//! A single host name can stand for all Sentinels, and resolve to one that is partitioned together with the old primary. If
//! only one Sentinel is configured, it is therefore trusted only while it reaches a quorum and has recent hello messages from
//! a majority.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Attempts, invalid, locked};
use redis::Value;
use tokio::time::{Instant, timeout_at};

use crate::config::{Address, Settings};
use crate::connection::Connection;
use crate::error::{no_quorum, unexpected};
use crate::script::{Values, text};

/// The minimum time to wait for the other Sentinels after the first reply.
const GRACE: Duration = Duration::from_secs(1);

/// How long a peer's hello message counts. Peers send one every 2 s, so one may be lost:
/// <https://valkey.io/topics/sentinel/#sentinels-and-replicas-auto-discovery>.
const HELLO_MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Sentinels {
    settings: Arc<Settings>,
    name: String,
    all: Vec<Sentinel>,
}

#[derive(Debug)]
struct Sentinel {
    address: Address,
    connection: Arc<Mutex<Option<Arc<Connection>>>>,
    /// A connection attempt continues even after the other Sentinels have replied.
    attempts: Attempts,
}

impl Sentinels {
    /// Returns `None` for a handle without Sentinels.
    pub(crate) fn new(settings: &Arc<Settings>) -> Option<Self> {
        let sentinel = |address: &Address| Sentinel {
            address: address.clone(),
            connection: Arc::default(),
            attempts: Attempts::default(),
        };
        let name = settings.config.master_name.clone()?;
        Some(Self { settings: Arc::clone(settings), name, all: settings.addresses.iter().map(sentinel).collect() })
    }

    /// Asks all Sentinels concurrently, and returns the primary that a majority names.
    pub(crate) async fn primary(&self) -> Result<Address> {
        let start = Instant::now();
        let mut end = start + self.settings.connector.timeout;
        let mut replies: FuturesUnordered<_> = self.all.iter().map(|sentinel| self.ask(sentinel)).collect();
        let mut named = Vec::new();
        let mut failure = None;
        while let Ok(Some(reply)) = timeout_at(end, replies.next()).await {
            match reply {
                Ok(address) => {
                    named.push(address.clone());
                    if named.iter().filter(|other| **other == address).count() > self.all.len() / 2 {
                        return Ok(address);
                    }
                    end = end.min(Instant::now() + GRACE.max(start.elapsed()));
                }
                Err(error) if failure.as_ref().is_none_or(Error::is_transient) => failure = Some(error),
                Err(_) => {}
            }
        }
        match failure {
            Some(error) if named.is_empty() && !error.is_transient() => Err(error),
            failure => {
                let mut cause = failure.map(|error| format!("; {}", error.message())).unwrap_or_default();
                if let Some(error) = self.settings.sentinel_lookups.unanswered(1, Duration::ZERO) {
                    cause += &format!("; {error}");
                } else if cause.is_empty() && start.elapsed() >= self.settings.connector.timeout {
                    cause += "; if they are only slow, raise `dial_timeout`";
                }
                let counts = format!("{} of {} replied", named.len(), self.all.len());
                let message = format!("no majority of the Sentinels names one primary ({counts}){cause}");
                Err(Error::new(ErrorKind::Unavailable, message))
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
        self.all.iter().for_each(|sentinel| *locked(&sentinel.connection) = None);
    }

    async fn ask(&self, sentinel: &Sentinel) -> Result<Address> {
        let present = || locked(&sentinel.connection).clone().filter(|open| !open.is_closed() && !open.is_silent());
        let settings = Arc::clone(&self.settings);
        let address = sentinel.address.clone();
        let slot = Arc::clone(&sentinel.connection);
        let connect = async move {
            let connection = Arc::new(Connection::to_sentinel(&settings, &address).await?);
            *locked(&slot) = Some(Arc::clone(&connection));
            Ok(connection)
        };
        let connection = sentinel.attempts.make(present, connect).await?;
        connection.expect_reply(0);
        let mut commands = redis::pipe();
        if self.all.len() == 1 && self.settings.config.sentinel_quorum_check {
            commands.cmd("SENTINEL").arg("CKQUORUM").arg(&self.name);
            commands.cmd("SENTINEL").arg("SENTINELS").arg(&self.name);
        }
        // Ask for the address last, so that it reflects every hello message that was counted.
        commands.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.name);
        let mut replies = self.settings.within_dial(connection.ask_all(&commands)).await?;
        let mut reply = Values::of(connection.checked(replies.pop().ok_or_else(unexpected)?)?)?;
        if let [quorum, peers] = replies.as_slice()
            && is_partitioned(quorum, peers)
        {
            // Drop the connection, so that the next one reaches another of the host's addresses, or is load-balanced again.
            if let Some(peer) = connection.peer {
                kvdb_net::avoid(peer);
            }
            locked(&sentinel.connection).take_if(|open| Arc::ptr_eq(open, &connection));
            return Err(no_quorum(&self.name));
        }
        if reply.is_empty() {
            return Err(invalid(format!(
                "the Sentinel {} has no primary called `{}`: `SENTINEL MASTERS` lists the names",
                sentinel.address,
                self.name.escape_debug()
            )));
        }
        sentinel.address.announced(&reply.text()?, &reply.text()?)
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
    let peers = peers.as_sequence().unwrap_or_default();
    let silent = peers.iter().filter_map(hello_age).filter(|age| *age > HELLO_MAX_AGE).count();
    let known = peers.len() + 1;
    known - silent <= known / 2
}

/// Returns the age of a peer's last hello message. The age is negative if the Sentinel's clock has stepped back since then. Such
/// a message can be of any age, so it counts as too old.
fn hello_age(peer: &Value) -> Option<Duration> {
    let is_age = |name: &Value| matches!(name, Value::BulkString(name) if name == b"last-hello-message");
    let (_, age) = peer.as_map_iter()?.find(|(name, _)| is_age(name))?;
    let milliseconds: i64 = text(age.clone()).ok()?.parse().ok()?;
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
