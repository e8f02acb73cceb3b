//! Lists an ensemble's servers and queries their status.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvdb_core::{AdminReply, AdminRequest, Capabilities, Error, ErrorKind, MemberInfo, Result, Revision};
use kvdb_net::Endpoint;
use tokio::time::timeout;

use crate::connection::status::{Server, Status, servers, status, status_of};
use crate::connection::{Settings, read_reply};
use crate::state::Ensemble;

/// How long to wait for a server's reply if the request sets no limit.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn admin(ensemble: &Ensemble, request: &AdminRequest) -> Result<AdminReply> {
    match request {
        AdminRequest::ListMembers { within } => {
            members(ensemble, within.unwrap_or(DEFAULT_TIMEOUT)).await.map(AdminReply::Members)
        }
        _ if request.needs() == Capabilities::USERS => Err(Error::unsupported(Capabilities::USERS)),
        AdminRequest::Endpoints => Ok(AdminReply::Endpoints(ensemble.endpoints())),
        // Leases and open watches keep their old endpoints until their sessions end.
        AdminRequest::SetEndpoints(endpoints) => {
            ensemble.sessions.settings.set_endpoints(endpoints)?;
            ensemble.sessions.set_standalone(false);
            ensemble.sessions.close();
            Ok(AdminReply::Done)
        }
        // The log is purged by the servers themselves.
        AdminRequest::Defragment { .. } => Err(Error::unsupported(Capabilities::COMPACT)),
        _ => Err(Error::new(
            ErrorKind::Unsupported(Capabilities::MEMBERS),
            "kvdb can only list the members of a ZooKeeper ensemble; add and remove them with ZooKeeper's `reconfig`",
        )),
    }
}

/// Queries the servers in the ensemble's configuration. Falls back to the endpoints if the configuration is empty (a
/// standalone server) or TLS is in use (the configuration has no TLS ports).
async fn members(ensemble: &Ensemble, within: Duration) -> Result<BTreeMap<u64, MemberInfo>> {
    let settings = &ensemble.sessions.settings;
    let mut configured = Vec::new();
    if !settings.dialer.uses_tls() {
        match ensemble.sessions.client().await {
            Ok(client) => {
                let (text, _) = read_reply(client.get_data("/zookeeper/config")).await?;
                configured = servers(&String::from_utf8_lossy(&text));
            }
            // A read-only server grants no session, but reports its status.
            Err(error) if error.is_transient() && status(settings).await.is_ok_and(|status| status.is_read_only()) => {}
            Err(error) => return Err(error),
        }
    }
    let _asking = ensemble.sessions.asking.lock().await;
    locate(settings, &mut configured, within).await;
    let mut members: Vec<Member> = configured.iter().map(Member::configured).collect();
    if members.is_empty() {
        members.extend(settings.endpoints().into_iter().zip(1..).map(|(endpoint, id)| Member::listed(id, endpoint)));
    }
    join_all(members.iter_mut().map(|member| member.ask(settings, within))).await;
    // A server reads its zxid and its count one after the other, so a write in between looks like a difference.
    let suspects = lacking_nodes(&members);
    if !suspects.is_empty() {
        join_all(members.iter_mut().map(|member| member.ask(settings, within))).await;
    }
    let confirmed = lacking_nodes(&members);
    let report = |member: Member| {
        let mut info = member.info;
        if suspects.contains(&member.id) && confirmed.contains(&member.id) {
            info.healthy = false;
            info.alarms.push("fewer znodes than another server at the same zxid".to_owned());
        }
        (member.id, info)
    };
    Ok(members.into_iter().map(report).collect())
}

/// A server whose status is asked for.
struct Member {
    id: u64,
    endpoint: Option<Endpoint>,
    info: MemberInfo,
    /// `None` if it didn't reply, or has no quorum.
    status: Option<Status>,
}

impl Member {
    fn listed(id: u64, endpoint: Endpoint) -> Self {
        let mut info = MemberInfo::default();
        info.id = endpoint.authority();
        info.name = endpoint.authority();
        info.client_urls = vec![endpoint.authority()];
        Self { id, endpoint: Some(endpoint), info, status: None }
    }

    fn configured(server: &Server) -> Self {
        let mut info = MemberInfo::default();
        info.id = server.id.to_string();
        info.name = format!("server.{}", server.id);
        info.peer_urls = vec![server.peer.clone()];
        info.client_urls = server.client.iter().map(Endpoint::authority).collect();
        info.learner = server.observer;
        Self { id: server.id, endpoint: server.client.clone(), info, status: None }
    }

    async fn ask(&mut self, settings: &Settings, within: Duration) {
        let begun = Instant::now();
        self.info.started = true;
        let Some(endpoint) = &self.endpoint else { return };
        let reply = timeout(within, settings.dialer.command(endpoint, "srvr", within)).await;
        self.status = reply.ok().and_then(Result::ok).as_deref().and_then(status_of);
        let Some(status) = &self.status else { return };
        self.info.healthy = !status.is_read_only();
        self.info.alarms = status.is_read_only().then(|| "read-only".to_owned()).into_iter().collect();
        self.info.leader = matches!(status.mode.as_str(), "leader" | "standalone");
        self.info.version.clone_from(&status.version);
        self.info.revision = Revision::new(status.zxid);
        self.info.latency = Some(begun.elapsed());
    }
}

/// Returns the members that have fewer znodes than another one at the same zxid.
fn lacking_nodes(members: &[Member]) -> Vec<u64> {
    let statuses = || members.iter().filter_map(|member| Some((member.id, member.status.as_ref()?)));
    let lacks = |own: &Status| {
        own.nodes.is_some() && statuses().any(|(_, other)| other.zxid == own.zxid && other.nodes > own.nodes)
    };
    statuses().filter(|(_, status)| lacks(status)).map(|(id, _)| id).collect()
}

/// Finds the client address of servers that use `clientPort=`, which the configuration does not show. The candidates are
/// each server's host with the endpoints' ports, and the endpoints themselves. Each candidate is asked for its server id.
async fn locate(settings: &Settings, servers: &mut [Server], within: Duration) {
    let (endpoints, mut candidates) = (settings.endpoints(), Vec::new());
    let missing: Vec<_> = servers.iter_mut().filter(|server| server.client.is_none()).collect();
    if missing.is_empty() {
        return;
    }
    for server in &missing {
        candidates.extend(endpoints.iter().map(|endpoint| Endpoint { host: server.host.clone(), ..endpoint.clone() }));
    }
    // The endpoints come last, because they may include a load balancer.
    candidates.extend(endpoints);
    let mut seen = BTreeSet::new();
    candidates.retain(|candidate| seen.insert(candidate.authority()));
    let ids = join_all(candidates.iter().map(|at| server_id(settings, at, within))).await;
    for server in missing {
        server.client =
            candidates.iter().zip(&ids).find(|(_, id)| **id == Some(server.id & 0xff)).map(|(at, _)| at.clone());
    }
}

/// Returns the low byte of a server's id, taken from the high byte of a session id. `srvr` does not report the id.
async fn server_id(settings: &Settings, endpoint: &Endpoint, limit: Duration) -> Option<u64> {
    let link = timeout(limit, settings.dialer.open_link(&endpoint.clone().into(), limit, limit)).await.ok()?.ok()?;
    let id = link.greeting.id.cast_unsigned() >> 56;
    link.close().await;
    Some(id)
}
