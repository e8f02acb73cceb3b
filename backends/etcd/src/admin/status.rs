//! Lists the members and queries their status concurrently.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::pin::pin;
use std::time::Duration;

use etcd_client::{Member, StatusResponse};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, MemberInfo, Result, Retry};
use tokio::time::Instant;

use super::{is_refusal, read, with_lookups_within};
use crate::connection::client::Client;
use crate::convert::revision;

/// The reply of a member, and how long it took.
struct Reply {
    status: StatusResponse,
    latency: Duration,
    /// The members that this member knows. A learner does not list them.
    members: Option<Vec<Member>>,
}

#[derive(Default)]
struct Replies {
    by_member: BTreeMap<u64, Reply>,
}

/// Queries the endpoints, and the members that they list, for at most `within`. A member that has not replied by then
/// counts as unhealthy. This works without a quorum.
pub(crate) async fn list(client: &Client, within: Duration) -> Result<BTreeMap<u64, MemberInfo>> {
    with_lookups_within(within, ask_all(client, within)).await
}

async fn ask_all(client: &Client, within: Duration) -> Result<BTreeMap<u64, MemberInfo>> {
    let mut over = pin!(tokio::time::sleep(within));
    let mut asked = HashSet::new();
    let mut ask_once = |endpoint: String| asked.insert(endpoint.clone()).then(|| ask(client, endpoint));
    let mut open: FuturesUnordered<_> = client.router.endpoints().into_iter().filter_map(&mut ask_once).collect();
    let mut replies = Replies::default();
    let mut failed = None;
    while !replies.is_complete() {
        let response = tokio::select! {
            response = open.next() => response,
            () = &mut over => break,
        };
        match response {
            Some(Ok(response)) => {
                let urls = response.members.iter().flatten().flat_map(Member::client_urls);
                open.extend(urls.cloned().filter_map(&mut ask_once));
                replies.keep(response);
            }
            Some(Err(error)) if is_refusal(&error) => return Err(error),
            Some(Err(error)) => failed = Some(error),
            None => break,
        }
    }
    replies.members().ok_or_else(|| {
        failed.unwrap_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("no member replied within {within:?}")).with_retry(Retry::Safe)
        })
    })
}

async fn ask(client: &Client, endpoint: String) -> Result<Reply> {
    let started = Instant::now();
    let one = client.alone(&endpoint).await?;
    let status = one.maintenance_client().status().await.map_err(read)?;
    let latency = started.elapsed();
    let members = one.cluster_client().member_list().await.ok().map(|list| list.members().to_vec());
    Ok(Reply { status, latency, members })
}

impl Replies {
    /// Keeps one reply per member, although a member may reply on several URLs. The first reply with a member list is preferred.
    fn keep(&mut self, response: Reply) {
        let Some(id) = response.status.header().map(|header| header.member_id()) else { return };
        let better = self.by_member.get(&id).is_none_or(|known| known.members.is_none() && response.members.is_some());
        if better {
            self.by_member.insert(id, response);
        }
    }

    /// Returns the member list of the server that has applied the most entries.
    fn list(&self) -> Option<&[Member]> {
        let lists = self.by_member.values().filter_map(|response| Some((response, response.members.as_deref()?)));
        lists.max_by_key(|(response, _)| response.status.raft_applied_index()).map(|(_, members)| members)
    }

    /// Whether every member that has started has replied.
    fn is_complete(&self) -> bool {
        self.list().is_some_and(|members| {
            members.iter().all(|member| member.name().is_empty() || self.by_member.contains_key(&member.id()))
        })
    }

    fn members(&self) -> Option<BTreeMap<u64, MemberInfo>> {
        // A member that was disconnected may still consider itself the leader, but in an older term.
        let leader = self.by_member.values().max_by_key(|response| response.status.raft_term());
        let leader = leader.map_or(0, |response| response.status.leader());
        let info = |member: &Member| info(member, self.by_member.get(&member.id()), leader);
        self.list().map(|members| members.iter().map(|member| (member.id(), info(member))).collect())
    }
}

fn info(member: &Member, response: Option<&Reply>, leader: u64) -> MemberInfo {
    let mut info = MemberInfo::default();
    info.id = format!("{:x}", member.id());
    info.name = member.name().to_owned();
    info.peer_urls = member.peer_urls().to_vec();
    info.client_urls = member.client_urls().to_vec();
    info.started = !member.name().is_empty();
    info.learner = member.is_learner();
    let Some(Reply { status, latency, .. }) = response else { return info };
    info.leader = member.id() == leader;
    info.db_size = status.db_size();
    // `errors` contains the active alarms and, if it applies, "no leader".
    info.healthy = status.leader() != 0 && status.errors().is_empty();
    let alarms = status.errors().iter().filter_map(|error| Some(error.split_once("alarm:")?.1.trim()));
    info.alarms = alarms.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect();
    info.version = status.version().to_owned();
    info.revision = revision(status.header().map_or(0, |header| header.revision()));
    info.latency = Some(*latency);
    info
}
