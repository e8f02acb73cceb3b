//! Locks, and the members of a cluster.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Query, State};
use kvdb::internal::{has_healthy_majority, serves_reads};
use kvdb::key_text::escape;
use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, LockState};
use kvdb::{AdminReply, AdminRequest, LockHolder, MemberInfo, Revision};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::page::AppState;
use crate::reply::{Name, Reply};

/// How long a member may take to reply, and how long the search for other domains may take.
const WITHIN: Duration = Duration::from_secs(2);

/// Converts a time to milliseconds since the Unix epoch, as JavaScript expects.
pub(crate) fn milliseconds(time: Option<SystemTime>) -> Option<f64> {
    Some(time?.duration_since(UNIX_EPOCH).ok()?.as_secs_f64() * 1e3)
}

pub(crate) async fn locks(State(app): AppState) -> Reply {
    let holder = |holder: &LockHolder| {
        json!({
            "id": escape(&holder.id),
            "token": holder.token.to_string(),
            "since": milliseconds(holder.since),
            "value": String::from_utf8_lossy(&holder.value),
        })
    };
    let lock = |lock: &LockState| {
        let [holders, waiters, delayed] =
            [&lock.holders, &lock.waiters, &lock.delayed].map(|all| all.iter().map(holder).collect::<Value>());
        json!({ "name": escape(&lock.name), "kind": lock.kind(), "holders": holders, "waiters": waiters, "delayed": delayed })
    };
    let inspector = LockInspector::new(&app.kv);
    let locks: Value = inspector.list().await?.iter().map(lock).collect();
    Ok(Json(Value::from_iter([("locks", locks), ("scope", inspector.scope().into())])))
}

/// Returns the domains nested inside this one that have locks. The search reads all key names.
pub(crate) async fn lock_domains(State(app): AppState) -> Reply {
    let found = tokio::time::timeout(WITHIN, LockInspector::new(&app.kv).other_domains()).await;
    let found = found.map_err(|_| Error::new(ErrorKind::Timeout, format!("it was stopped after {WITHIN:?}")))??;
    Ok(Json(found.iter().map(|name| escape(name)).collect()))
}

/// A lock with the token of the holder that the page shows.
#[derive(Debug, Deserialize)]
pub(crate) struct Held {
    key: Name,
    token: u64,
}

pub(crate) async fn break_lock(State(app): AppState, Query(Held { key, token }): Query<Held>) -> Reply {
    if !LockInspector::new(&app.kv).break_lock(&key.0, Revision::new(token)).await? {
        let message = "that holder has left, or is not a kvdb process; nothing was removed";
        return Err(Error::new(ErrorKind::Modified, message).with_key(key.0).into());
    }
    Ok(Json(Value::Null))
}

/// The members of a store, and whether they have a quorum by the rule of `kvdb status`.
pub(crate) struct Cluster {
    members: BTreeMap<u64, MemberInfo>,
    pub(crate) has_quorum: bool,
}

impl Cluster {
    /// Returns `None` for a store without members.
    pub(crate) async fn of(kv: &Handle) -> Result<Option<Self>> {
        let request = AdminRequest::ListMembers { within: Some(WITHIN) };
        let members = match kv.admin_opts(request, CallOptions::default()).await {
            Ok(AdminReply::Members(members)) => members,
            Err(error) if !matches!(error.kind(), ErrorKind::Unsupported(_)) => return Err(error),
            _ => return Ok(None),
        };
        let has_quorum = has_healthy_majority(&members) || serves_reads(kv, WITHIN).await;
        Ok(Some(Self { members, has_quorum }))
    }
}

/// Returns null for a store without members.
pub(crate) async fn members(State(app): AppState) -> Reply {
    let Some(Cluster { members, has_quorum }) = Cluster::of(&app.kv).await? else { return Ok(Json(Value::Null)) };
    let member = |member: &MemberInfo| {
        let role = match member {
            MemberInfo { leader: true, .. } => "leader",
            MemberInfo { learner: true, .. } => "learner",
            MemberInfo { healthy: false, latency: None, .. } => "voter",
            _ => "follower",
        };
        json!({
            "name": if member.name.is_empty() { &member.id } else { &member.name },
            "role": role,
            "addresses": if member.client_urls.is_empty() { &member.peer_urls } else { &member.client_urls },
            "healthy": member.healthy,
            "alarms": member.alarms,
            "version": member.version,
            "latency_ms": member.latency.map(|latency| latency.as_secs_f64() * 1e3),
        })
    };
    Ok(Json(json!({ "members": members.values().map(member).collect::<Value>(), "quorum": has_quorum })))
}
