//! Shows a shard set as one table entry: a row for the set, and a row for each member.

use kvdb::LockHolder;
use kvdb::recipes::LockState;
use serde_json::Value;

use super::{age_text, brief, key};

/// Returns the name of the set, if the lock belongs to one.
pub(super) fn set_of(lock: &LockState) -> Option<&str> {
    Some(lock.name.rsplit_once('/').filter(|_| lock.kind() == "shard")?.0)
}

pub(super) fn number(lock: &LockState) -> Option<u32> {
    lock.name.rsplit_once('/')?.1.parse().ok()
}

pub(super) fn rows(set: &[&LockState]) -> Vec<[String; 6]> {
    let mut seats = Vec::from_iter(set.iter().flat_map(|lock| lock.holders.iter().map(|it| (number(lock), it))));
    let field = |value: &[u8], name| serde_json::from_slice::<Value>(value).ok()?.get(name).cloned();
    // A holder with an empty `member` field only tests the shard, and does not own it.
    seats.retain(|(_, it)| field(&it.value, "member").is_some_and(|member| member != ""));
    let count = seats.iter().min_by_key(|(_, it)| it.token).and_then(|(_, it)| field(&it.value, "of")?.as_u64());
    let owned = seats.iter().filter(|(number, _)| number.is_some()).count();
    let state = count.map_or_else(|| "no owner".to_owned(), |count| format!("{owned} of {count} owned"));
    let delayed = set.iter().filter(|lock| number(lock).is_some() && !lock.delayed.is_empty()).count();
    let state = if delayed == 0 { state } else { format!("{state}, {delayed} in lock delay") };
    let name = key::shown(set.first().and_then(|lock| set_of(lock)).unwrap_or_default());
    let mut rows = vec![[&name, "shard", &state, "", "", ""].map(str::to_owned)];
    let member = |it: &LockHolder| field(&it.value, "member").map(|member| member.to_string());
    // The `members` lock has no shard number, so it sorts first among a member's locks.
    seats.sort_by_cached_key(|(number, it)| (it.id.clone(), member(it), *number));
    for seats in seats.chunk_by(|(_, a), (_, b)| member(a) == member(b)) {
        let Some((first, holder)) = seats.first() else { continue };
        let shards = Vec::from_iter(seats.iter().filter_map(|(number, _)| *number));
        let verb = if first.is_none() { "holds" } else { "drains" };
        let state = if shards.is_empty() { "standby".to_owned() } else { format!("{verb} {}", ranges(&shards)) };
        let address = field(&holder.value, "address").and_then(|it| Some(brief(it.as_str()?.as_bytes())));
        let id = format!("{}{}", key::shown(&holder.id), address.map(|it| format!(" ({it})")).unwrap_or_default());
        rows.push(["", "", &state, &id, &age_text(holder), ""].map(str::to_owned));
    }
    rows
}

/// Formats sorted numbers as their count, followed by their ranges if there are at most four: `5 (0-3, 9)`.
fn ranges(numbers: &[u32]) -> String {
    let ranges = Vec::from_iter(numbers.chunk_by(|a, b| b - a == 1).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u32::to_string).collect(),
    }));
    let shown = if ranges.len() > 4 { format!("in {} ranges", ranges.len()) } else { ranges.join(", ") };
    format!("{} ({shown})", numbers.len())
}
