//! Locks, queues and the members of a cluster.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::key_text::escape;
use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, LockState, Queue};
use kvdb::{AdminReply, AdminRequest, LockHolder, MemberInfo};
use serde_json::{Value, json};

use crate::page::Shared;
use crate::reply::{Named, Reply};

pub(crate) async fn locks(State(app): Shared) -> Reply {
    let holder = |holder: &LockHolder| {
        let since = holder.since.and_then(|since| since.duration_since(std::time::UNIX_EPOCH).ok());
        json!({
            "id": escape(&holder.id),
            "token": holder.token.to_string(),
            "since": since.map(|since| since.as_secs_f64() * 1e3),
            "value": String::from_utf8_lossy(&holder.value),
        })
    };
    let lock = |lock: &LockState| {
        let [holders, waiters] = [&lock.holders, &lock.waiters].map(|all| all.iter().map(holder).collect::<Value>());
        json!({ "name": escape(&lock.name), "kind": lock.kind(), "holders": holders, "waiters": waiters })
    };
    Ok(Json(LockInspector::new(&app.kv).list().await?.iter().map(lock).collect()))
}

pub(crate) async fn queue_names(State(app): Shared) -> Reply {
    Ok(Json(Queue::names(&app.kv).await?.iter().map(|name| escape(name)).collect()))
}

pub(crate) async fn queue(State(app): Shared, Query(Named { key }): Query<Named>) -> Reply {
    let stats = Queue::new(&app.kv, &key.0).stats().await?;
    Ok(Json(json!({ "waiting": stats.waiting, "claimed": stats.claimed, "dead": stats.dead })))
}

/// Returns null for a store without members.
pub(crate) async fn members(State(app): Shared) -> Reply {
    let request = AdminRequest::ListMembers { within: Some(Duration::from_secs(2)) };
    let members = match app.kv.admin_opts(request, CallOptions::default()).await {
        Ok(AdminReply::Members(members)) => members,
        Err(error) if !matches!(error.kind(), ErrorKind::Unsupported(_)) => return Err(error.into()),
        _ => return Ok(Json(Value::Null)),
    };
    let member = |member: &MemberInfo| {
        json!({
            "name": if member.name.is_empty() { &member.id } else { &member.name },
            "role": if member.leader { "leader" } else if member.learner { "learner" } else { "follower" },
            "healthy": member.healthy,
            "alarms": member.alarms,
            "version": member.version,
            "latency_ms": member.latency.map(|latency| latency.as_secs_f64() * 1e3),
        })
    };
    Ok(Json(members.values().map(member).collect()))
}
