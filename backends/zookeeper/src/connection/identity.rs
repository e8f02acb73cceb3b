//! Tells whether two servers belong to the same store, for [`kvdb_net::OneStore`].

use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use kvdb_net::{Identity, Question};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::connection::status;
use crate::connection::wire::{Dialer, Target};

/// A server numbers its sessions consecutively, and each millisecond of its start time adds 65,536 to the first number: see
/// `SessionTrackerImpl.initializeNextSessionId`. Two new sessions whose ids are closer than this come from one process.
const SAME_PROCESS: u64 = 1 << 15;

/// What a server says about its store.
#[derive(Clone, Debug)]
pub(crate) struct StoreId {
    /// The id of a new session.
    session: i64,
    /// The ensemble's members, such as `server.1=h1:2888:3888`. A standalone server has none.
    members: Vec<String>,
}

impl Identity for StoreId {
    fn contradicts(&self, other: &Self) -> bool {
        let is_same_process = self.session.abs_diff(other.session) < SAME_PROCESS;
        // A member may list itself as `0.0.0.0`, so two members of a larger ensemble are only certain to agree on a third.
        let may_be_peers = match (self.members.len(), other.members.len()) {
            (0, _) | (_, 0) | (1, 1) => false,
            (2, _) | (_, 2) => true,
            _ => self.members.iter().any(|member| other.members.contains(member)),
        };
        !is_same_process && !may_be_peers
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.members.is_empty() {
            true => f.write_str("a standalone server"),
            false => write!(f, "the ensemble {}", self.members.join(",").escape_debug()),
        }
    }
}

/// A member of an ensemble that has answered a survey.
#[derive(Clone)]
struct Answered {
    target: Target,
    id: StoreId,
}

/// Returns a question for each server, or none if there is only one.
pub(crate) fn questions(dialer: &Arc<Dialer>) -> Vec<Question<StoreId>> {
    let servers = dialer.servers();
    let answered = Arc::default();
    let question = |target: Target| {
        let dialer = Arc::clone(dialer);
        let answered = Arc::clone(&answered);
        Question {
            endpoint: target.address.map_or_else(|| target.endpoint.authority(), |address| address.to_string()),
            is_chosen: target.is_current,
            answer: async move {
                let id = ask(&dialer, &target).await?;
                reconcile(&dialer, Answered { target, id }, &answered).await
            }
            .boxed(),
        }
    };
    if servers.len() > 1 { servers.into_iter().map(question).collect() } else { Vec::new() }
}

async fn ask(dialer: &Dialer, target: &Target) -> Option<StoreId> {
    let limit = dialer.timeout();
    let mut link = dialer.open_link(target, limit, limit).await.ok()?;
    let reading = async {
        link.log_in(dialer.login.as_ref()).await?;
        link.get_data("/zookeeper/config").await
    };
    let config = timeout(limit, reading).await;
    let session = link.greeting.id;
    link.close().await;
    Some(StoreId { session, members: members(&String::from_utf8_lossy(&config.ok()?.ok()?)) })
}

/// Adds the members that earlier answers have listed, if they are the same ones under other names. Each server reports its own file,
/// so the names differ during a rolling change from addresses to hostnames.
async fn reconcile(dialer: &Dialer, mut own: Answered, answered: &Mutex<Vec<Answered>>) -> Option<StoreId> {
    if own.id.members.is_empty() {
        return Some(own.id);
    }
    let earlier = {
        let mut answered = answered.lock();
        let earlier = answered.clone();
        answered.push(own.clone());
        earlier
    };
    for other in earlier {
        if own.id.contradicts(&other.id) && dialer.share_sessions(&own.target, &other.target).await.ok()? {
            own.id.members.extend(other.id.members);
        }
    }
    Some(own.id)
}

/// Returns each member's id and peer address. Its role and its client address can differ between the members' files.
fn members(config: &str) -> Vec<String> {
    let servers = status::servers(config);
    servers.iter().map(|server| format!("server.{}={}", server.id, server.peer)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(start_ms: i64, count: i64, hosts: &str) -> StoreId {
        let line = |(index, host)| format!("server.{index}={host}:2888:3888:participant\n");
        let config: String = hosts.split_whitespace().enumerate().map(line).collect();
        StoreId { session: (start_ms << 16) + count, members: members(&config) }
    }

    #[test]
    fn only_servers_of_different_stores_contradict_each_other() {
        for (one, other, differ) in [
            (id(7, 1, ""), id(7, 900, ""), false),
            (id(7, 1, ""), id(8, 1, ""), true),
            (id(7, 1, ""), id(8, 1, "a b c"), true),
            (id(7, 1, "0.0.0.0 b c"), id(8, 1, "a 0.0.0.0 c"), false),
            (id(7, 1, "0.0.0.0 b"), id(8, 1, "a 0.0.0.0"), false),
            (id(7, 1, "a b c"), id(8, 1, "x y z"), true),
            (id(7, 1, "0.0.0.0"), id(8, 1, "0.0.0.0"), true),
            (id(7, 1, "a"), id(8, 1, "x y z"), true),
            (id(7, 1, "a"), id(8, 1, "a b c"), false),
        ] {
            assert_eq!(one.contradicts(&other), differ, "{one} and {other}");
        }
    }
}
