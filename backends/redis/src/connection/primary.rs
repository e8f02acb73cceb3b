//! Finds the store's primary among the configured hosts, or in their cluster.

use std::cmp::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Call, SharedError, invalid};
use parking_lot::Mutex;
use redis::{Cmd, Value, cmd};
use tokio::time::{Instant, timeout_at};

use crate::config::{Address, Settings};
use crate::connection::confirmation::Verdict;
use crate::connection::socket::Connection;
use crate::error::{refused, unexpected};
use crate::script::{Values, text};

/// After one host has replied as the primary, how long to wait for another host that does so too.
const GRACE: Duration = Duration::from_secs(1);

/// How many nodes of a cluster are asked. Each node knows where the store is.
const NODES: usize = 6;

/// Searches for the primary, and remembers the nodes that a cluster has announced.
#[derive(Debug, Default)]
pub(crate) struct Search {
    nodes: Mutex<Vec<Node>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Node {
    address: Address,
    id: String,
}

impl Search {
    /// Returns whether there is more than one server to ask.
    pub(crate) fn has_choice(&self, settings: &Settings) -> bool {
        settings.addresses.len() > 1 || self.nodes.lock().len() > 1
    }

    /// Asks all known servers concurrently.
    pub(crate) async fn primary(&self, settings: &Settings) -> Result<Connection> {
        let mut addresses = settings.addresses.clone();
        let remembered = Vec::from_iter(self.nodes.lock().iter().take(NODES).map(|node| node.address.clone()));
        addresses.extend(remembered.into_iter().filter(|node| !settings.addresses.contains(node)));
        let mut replies: FuturesUnordered<_> = addresses.iter().map(|address| self.ask(settings, address)).collect();
        let mut failure: Option<Error> = None;
        while !replies.is_empty() {
            let stuck = settings.lookups.until_stuck(replies.len());
            let reply = tokio::select! {
                biased;
                Some(reply) = replies.next() => reply,
                // A name without an answer must not hide a permanent error, such as a wrong password.
                () = stuck, if failure.as_ref().is_some_and(|error| !error.is_transient()) => break,
            };
            match reply {
                Ok(node) if is_node(&node) => return Ok(node),
                Ok(first) => {
                    let end = Instant::now() + GRACE;
                    while let Ok(Some(reply)) = timeout_at(end, replies.next()).await {
                        if let Ok(second) = reply {
                            return Err(two_primaries(&first, &second));
                        }
                    }
                    return Ok(first);
                }
                Err(error) if failure.as_ref().is_none_or(Error::is_transient) => failure = Some(error),
                Err(_) => {}
            }
        }
        Err(failure.unwrap_or_else(unexpected))
    }

    /// Asks one server. A remembered address must still belong to this cluster, because addresses get reassigned, as with pod
    /// IPs.
    async fn ask(&self, settings: &Settings, address: &Address) -> Result<Connection> {
        let is_named = settings.addresses.contains(address);
        let stranger =
            |cause: &str| Error::new(ErrorKind::Unavailable, format!("the remembered node {address}: {cause}"));
        let connection =
            ask(settings, address).await.map_err(|error| if is_named { error } else { stranger(error.message()) })?;
        let found = if is_node(&connection) { settings.within_dial(nodes(&connection)).await.ok() } else { None };
        let mut known = self.nodes.lock();
        if !is_named && !found.iter().flatten().any(|node| known.iter().any(|other| other.id == node.id)) {
            return Err(stranger("it does not belong to the cluster any more"));
        }
        // If the node list could not be read, keep the known nodes.
        if let Some(found) = found {
            *known = found;
        }
        Ok(connection)
    }
}

fn two_primaries(first: &Connection, second: &Connection) -> Error {
    let message = format!(
        "both {} and {} claim to be the primary: name only the servers of one primary, each once",
        first.address, second.address
    );
    Error::new(ErrorKind::Unavailable, message)
}

pub(crate) fn is_node(connection: &Connection) -> bool {
    connection.field("mode") == "cluster"
}

/// Accepts a server that takes writes.
pub(crate) fn is_primary(connection: &Connection) -> Result<()> {
    match connection.field("role") {
        _ if connection.field("mode") == "sentinel" => {
            Err(invalid("the server is a Sentinel: write `redis+sentinel://host1,host2,host3/NAME`"))
        }
        "master" | "primary" => Ok(()),
        _ => Err(Error::new(
            ErrorKind::Unavailable,
            "the server is not the primary (READONLY): name the primary in the URI",
        )),
    }
}

/// Connects to a primary, or follows the redirections of a cluster to the node that has the store's keys.
async fn ask(settings: &Settings, address: &Address) -> Result<Connection> {
    let accept = |server: &Connection| if is_node(server) { Ok(()) } else { is_primary(server) };
    let mut connection = Connection::open(settings, address, accept).await?;
    let check = ownership_check(settings);
    let mut redirections = 0;
    while is_node(&connection)
        && let Value::ServerError(error) = settings.within_dial(connection.send(&check, Call::Read)).await?
    {
        // The details are `SLOT HOST:PORT`.
        let target = error.details().and_then(|details| details.split_once(' ')?.1.rsplit_once(':'));
        let target = target.filter(|_| ["MOVED", "ASK"].contains(&error.code()) && redirections < 3);
        let (host, port) = target.ok_or_else(|| refused(&error, Call::Read))?;
        connection = Connection::to_announced(settings, &connection.address.announced(host, port)?, |_| Ok(())).await?;
        connection.is_asking = error.code() == "ASK";
        redirections += 1;
    }
    Ok(connection)
}

/// Returns a command that only the node with the store's keys accepts.
pub(crate) fn ownership_check(settings: &Settings) -> Cmd {
    cmd("EXISTS").arg(&settings.keys).take()
}

async fn nodes(node: &Connection) -> Result<Vec<Node>> {
    let mut ranges = Values::of(node.ask(cmd("CLUSTER").arg("SLOTS")).await?)?;
    let mut nodes = Vec::new();
    while !ranges.is_empty() {
        let mut range = ranges.array()?;
        // Skip the first and last slot numbers.
        range.number().and(range.number())?;
        while !range.is_empty() {
            let mut fields = range.array()?;
            let address = node.address.announced(&text(fields.value()?).unwrap_or_default(), &fields.text()?)?;
            let node = Node { address, id: fields.text().unwrap_or_default() };
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
    }
    Ok(nodes)
}

/// Returns whether a node hears from most primaries of its cluster, given its reply to `CLUSTER NODES`.
///
/// A partitioned node can accept writes for a few seconds after the others have replaced it. However, after half of
/// `cluster-node-timeout` it has an unanswered ping to each of them. See <https://valkey.io/commands/cluster-nodes> for the
/// fields.
pub(crate) fn cluster_verdict(nodes: &str) -> Verdict {
    // After a partition, a replaced node hears from everybody again.
    if nodes.contains("myself,slave") {
        return Verdict::Replaced;
    }
    let is_silent = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, _, flags, _, ping, pong, _, _, _slots, ..] => {
            Some(!flags.contains("myself") && ping.parse::<u64>().ok() > pong.parse().ok())
        }
        _ => None,
    };
    let primaries: Vec<bool> = nodes.lines().filter_map(is_silent).collect();
    let silent = primaries.iter().filter(|is_silent| **is_silent).count();
    let message = "the node does not hear from most primaries of its cluster";
    let cause = || SharedError::new(Error::new(ErrorKind::Unavailable, message));
    match (2 * silent).cmp(&primaries.len().max(1)) {
        Ordering::Less => Verdict::Majority,
        Ordering::Equal => Verdict::Half(cause()),
        Ordering::Greater => Verdict::Unknown(cause()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const PRIMARY: &str = "a h:1@2 myself,master - 0 0 1 connected 0-9";
    const DEMOTED: &str = "a h:1@2 myself,slave b 0 0 2 connected";
    const HEARD: &str = "b h:3@4 master - 0 100 2 connected 10";
    const SILENT: &str = "c h:5@6 master - 200 100 3 connected 11";

    #[test]
    fn a_node_counts_the_primaries_that_it_hears_unless_it_is_demoted() {
        let verdict = |lines: &[&str]| cluster_verdict(&lines.join("\n"));
        assert_matches!(verdict(&[PRIMARY]), Verdict::Majority);
        assert_matches!(verdict(&[PRIMARY, HEARD, SILENT]), Verdict::Majority);
        assert_matches!(verdict(&[PRIMARY, SILENT]), Verdict::Half(_));
        assert_matches!(verdict(&[PRIMARY, SILENT, SILENT]), Verdict::Unknown(_));
        assert_matches!(verdict(&[DEMOTED, HEARD, HEARD]), Verdict::Replaced);
    }
}
