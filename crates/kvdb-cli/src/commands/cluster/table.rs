//! Members as tables and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use kvdb::MemberInfo;
use serde_json::{Value, json};

use crate::layout::table;
use crate::output::inline;

pub(crate) fn member_table(members: &BTreeMap<u64, MemberInfo>) -> String {
    let head = ["ID", "NAME", "STATE", "PEER URLS", "CLIENT URLS"];
    table(
        head,
        members.values().map(|member| {
            [&member.id, name(member), &state(member), &urls(&member.peer_urls), &urls(&member.client_urls)]
                .map(ToString::to_string)
        }),
    )
}

pub(crate) fn health_table(members: &BTreeMap<u64, MemberInfo>) -> String {
    let head = ["ID", "NAME", "STATE", "HEALTH", "SIZE", "REVISION", "VERSION", "LATENCY", "ADDRESS"];
    table(
        head,
        members.values().map(|member| {
            let known = |text: String| if member.latency.is_some() { text } else { "-".to_owned() };
            [
                member.id.clone(),
                name(member).to_owned(),
                state(member),
                health(member),
                known(size(member.db_size)),
                known(member.revision.to_string()),
                known(inline(member.version.as_bytes()).into_owned()),
                member.latency.map_or_else(|| "-".to_owned(), milliseconds),
                urls(if member.client_urls.is_empty() { &member.peer_urls } else { &member.client_urls }),
            ]
        }),
    )
}

/// A member as JSON; fields that are not known are null.
pub(crate) fn member_json(member: &MemberInfo) -> Value {
    let replied = member.latency.is_some();
    json!({
        "id": member.id,
        "name": member.name,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "started": member.started,
        "learner": member.learner,
        "leader": member.leader,
        "healthy": member.healthy,
        "alarms": member.alarms,
        "db_size": replied.then_some(member.db_size),
        "revision": replied.then_some(member.revision),
        "version": replied.then_some(&member.version),
        "latency_ms": member.latency.map(|latency| latency.as_secs_f64() * 1000.0),
    })
}

fn name(member: &MemberInfo) -> &str {
    if member.name.is_empty() { "-" } else { &member.name }
}

fn health(member: &MemberInfo) -> String {
    if !member.alarms.is_empty() {
        return format!("UNHEALTHY: {}", inline(member.alarms.join(", ").as_bytes()));
    }
    let health = match member {
        MemberInfo { healthy: true, .. } => "healthy",
        MemberInfo { latency: Some(_), .. } => "UNHEALTHY: up, but has no leader",
        _ => "UNHEALTHY",
    };
    health.to_owned()
}

fn state(member: &MemberInfo) -> String {
    let state = match member {
        MemberInfo { started: false, learner: true, .. } => "learner, never started",
        MemberInfo { started: false, .. } => "never started",
        MemberInfo { learner: true, .. } => "learner",
        MemberInfo { leader: true, .. } => "leader",
        MemberInfo { latency: None, .. } => "voter",
        _ => "follower",
    };
    state.to_owned()
}

fn urls(urls: &[String]) -> String {
    if urls.is_empty() { "-".to_owned() } else { urls.join("\n") }
}

fn milliseconds(latency: Duration) -> String {
    format!("{:.1} ms", latency.as_secs_f64() * 1000.0)
}

/// A size in MiB, rounded up to a tenth.
fn size(bytes: i64) -> String {
    const TENTH: u64 = (1 << 20) / 10;
    let tenths = u64::try_from(bytes).unwrap_or_default().div_ceil(TENTH);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvdb::Revision;

    fn members() -> BTreeMap<u64, MemberInfo> {
        let mut leader = MemberInfo::default();
        leader.id = "a".to_owned();
        leader.name = "m1".to_owned();
        (leader.started, leader.leader, leader.healthy) = (true, true, true);
        leader.peer_urls = vec!["http://10.0.0.1:2380".to_owned()];
        leader.db_size = 1 << 20;
        leader.revision = Revision::new(7);
        leader.version = "3.5.30".to_owned();
        leader.latency = Some(Duration::from_micros(1500));
        let mut new = MemberInfo::default();
        new.id = "b".to_owned();
        new.learner = true;
        let mut silent = MemberInfo::default();
        silent.id = "c".to_owned();
        silent.name = "m3".to_owned();
        silent.started = true;
        silent.client_urls = vec!["c3:2379".to_owned()];
        BTreeMap::from([(10, leader), (11, new), (12, silent)])
    }

    fn row(table: &str, id: &str) -> Vec<String> {
        let row =
            table.lines().find(|line| line.split('┆').next().is_some_and(|cell| cell.trim_matches(['│', ' ']) == id));
        row.unwrap_or_else(|| panic!("no {id} in {table}"))
            .split('┆')
            .map(|cell| cell.trim_matches(['│', ' ']).to_owned())
            .collect()
    }

    #[test]
    fn each_member_is_a_row_and_unknown_fields_are_dashes() {
        let table = health_table(&members());
        assert_eq!(
            row(&table, "a"),
            ["a", "m1", "leader", "healthy", "1.1 MiB", "7", "3.5.30", "1.5 ms", "http://10.0.0.1:2380"]
        );
        assert_eq!(row(&table, "b"), ["b", "-", "learner, never started", "UNHEALTHY", "-", "-", "-", "-", "-"]);
        // This member did not reply, so it is unknown whether it is the leader.
        assert_eq!(row(&table, "c"), ["c", "m3", "voter", "UNHEALTHY", "-", "-", "-", "-", "c3:2379"]);
        let table = member_table(&members());
        assert_eq!(row(&table, "a"), ["a", "m1", "leader", "http://10.0.0.1:2380", "-"]);
    }

    #[test]
    fn unknown_fields_are_null_in_json() {
        let all: Vec<Value> = members().values().map(member_json).collect();
        assert_eq!(all[0]["latency_ms"], 1.5);
        assert_eq!(all[0]["revision"], 7);
        assert_eq!(all[1]["revision"], Value::Null);
        assert_eq!(all[1]["learner"], true);
    }
}
