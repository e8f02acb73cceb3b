//! What the servers report about themselves: their status, and the ensemble's configuration.

use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvdb_core::{Result, Revision};
use kvdb_net::{Endpoint, invalid};

use crate::connection::{Sessions, Settings};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) id: u64,
    pub(crate) host: String,
    pub(crate) peer: String,
    pub(crate) observer: bool,
    pub(crate) client: Option<Endpoint>,
}

/// What a server returns for `srvr`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) version: String,
    pub(crate) mode: String,
    pub(crate) zxid: u64,
    pub(crate) nodes: Option<u64>,
}

impl Status {
    pub(crate) fn is_standalone(&self) -> bool {
        self.mode == "standalone"
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.mode == "read-only"
    }

    /// The first two numbers of the version, if the server returned one.
    pub(crate) fn release(&self) -> Option<(u32, u32)> {
        let mut numbers = self.version.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    }
}

/// Parses lines of the form `server.1=host:peer:election:participant;client-host:client-port`.
pub(crate) fn servers(config: &str) -> Vec<Server> {
    let server = |line: &str| {
        let (id, rest) = line.strip_prefix("server.")?.split_once('=')?;
        let (peers, client) = rest.split_once(';').map_or((rest, None), |(peers, client)| (peers, Some(client)));
        let (peer, role) = match peers.rsplit_once(':')? {
            (peer, role @ ("participant" | "observer")) => (peer, role),
            _ => (peers, "participant"),
        };
        let own_host = peer.rsplitn(3, ':').nth(2)?;
        let client = client.and_then(|client| {
            let (host, port) = client.rsplit_once(':').unwrap_or(("", client));
            // A server that listens on all addresses is reached at the address that its peers use.
            let host = if matches!(host, "" | "0.0.0.0" | "[::]" | "0:0:0:0:0:0:0:0") { own_host } else { host };
            let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            Some(Endpoint { host, port: port.parse().ok()?, tls: false })
        });
        let host = own_host.trim_matches(['[', ']']).to_owned();
        Some(Server { id: id.parse().ok()?, host, peer: peer.to_owned(), observer: role == "observer", client })
    };
    config.lines().filter_map(|line| server(line.trim())).collect()
}

pub(crate) fn status_of(reply: &str) -> Option<Status> {
    let value = |name: &str| reply.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let mode = value("Mode:")?.to_owned();
    let version = value("Zookeeper version:").unwrap_or_default();
    let zxid = value("Zxid:").and_then(|zxid| u64::from_str_radix(zxid.strip_prefix("0x")?, 16).ok());
    let nodes = value("Node count:").and_then(|count| count.parse().ok());
    Some(Status { version: plain(version), mode, zxid: zxid.unwrap_or_default(), nodes })
}

/// Returns `3.9.3` for `3.9.3-c26634f34490bb0ea7a09cc51e05ede3b4e320ee, built on 2024-10-17 23:21 UTC`.
fn plain(version: &str) -> String {
    version.split(['-', ',', ' ']).next().unwrap_or_default().to_owned()
}

/// Returns the status of the first server that replies.
pub(crate) async fn status(settings: &Settings) -> Result<Status> {
    let endpoints = settings.endpoints();
    let ask = |endpoint| {
        let asking = settings.dialer.command(endpoint, "srvr", settings.dial_timeout);
        asking.boxed()
    };
    let (reply, _) = select_ok(endpoints.iter().map(ask)).await?;
    Ok(status_of(&reply).unwrap_or_default())
}

/// Returns the servers' newest zxid, stopping early once it reaches `enough`. Returns `None` if a server reports no zxid.
pub(crate) async fn newest_zxid(sessions: &Sessions, enough: Revision) -> Option<Revision> {
    let _asking = sessions.asking.lock().await;
    let settings = &sessions.settings;
    let endpoints = settings.endpoints();
    let mut replies = FuturesUnordered::new();
    for endpoint in &endpoints {
        replies.push(settings.dialer.command(endpoint, "srvr", settings.dial_timeout));
    }
    let mut newest = Revision::new(sessions.seen().cast_unsigned());
    while newest < enough
        && let Some(reply) = replies.next().await
    {
        newest = newest.max(Revision::new(status_of(&reply.ok()?)?.zxid));
    }
    Some(newest)
}

/// Returns the version of the first endpoint's server.
///
/// # Errors
/// `Unavailable` if it does not reply within `limit`, `InvalidConfig` if `srvr` is switched off.
pub(crate) async fn version(settings: &Settings, limit: Duration) -> Result<String> {
    let Some(endpoint) = settings.endpoints().into_iter().next() else {
        return Err(invalid("there is no endpoint"));
    };
    let reply = settings.dialer.command(&endpoint, "srvr", limit).await?;
    let version = reply.lines().find_map(|line| line.strip_prefix("Zookeeper version:"));
    version
        .map(|version| plain(version.trim()))
        .filter(|version| !version.is_empty())
        .ok_or_else(|| invalid("the server returns no version: `4lw.commands.whitelist` must have `srvr`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_names_its_servers() {
        let text = "server.1=10.0.0.1:2888:3888:participant;0.0.0.0:2181\n\
                    server.2=[::1]:2888:3888:observer;[::2]:2182\nserver.3=h:1:2\nversion=0\n";
        let found = servers(text);
        let endpoint = |host: &str, port| Some(Endpoint { host: host.to_owned(), port, tls: false });
        assert_eq!(
            found.iter().map(|server| (server.id, server.observer)).collect::<Vec<_>>(),
            [(1, false), (2, true), (3, false)]
        );
        assert_eq!(found[0].client, endpoint("10.0.0.1", 2181));
        assert_eq!((found[1].client.clone(), &*found[1].peer), (endpoint("::2", 2182), "[::1]:2888:3888"));
        assert_eq!(found[2].client, None);
        assert_eq!(servers("version=0"), []);
    }

    #[test]
    fn a_status_is_read_by_its_lines() {
        let reply = "Zookeeper version: 3.9.3-c26634f, built on 2024\nLatency min/avg/max: 0/0/0\nZxid: 0x10000001a\n\
                    Mode: follower\nNode count: 5\n";
        let status = Status { version: "3.9.3".into(), mode: "follower".into(), zxid: 0x1_0000_001a, nodes: Some(5) };
        assert_eq!(status.release(), Some((3, 9)));
        assert_eq!(status_of(reply), Some(status));
        assert_eq!(Status::default().release(), None);
        assert_eq!(status_of("This ZooKeeper instance is not currently serving requests"), None);
    }
}
