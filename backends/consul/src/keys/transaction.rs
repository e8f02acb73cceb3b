//! Plans the transaction that writes a batch.
//!
//! A plain `set` leaves the old session on a key. A write therefore has a different *form* (sequence of operations) for
//! absent, free and locked keys, and each form checks that state. If the key is in another state, nothing is written,
//! and Consul's error reveals the actual state.

use std::borrow::Cow;
use std::sync::Arc;

use kvdb_core::{Batch, Guard, LeaseId, Op, Result};
use kvdb_net::key_of;

use crate::connection::api::{Base64, KvOp};
use crate::protocol::key_path::name;
use crate::state::sessions;

/// The expected state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyState {
    /// The state is unknown. The write uses the form for absent keys, or one that works for both absent and free keys.
    Unknown,
    Absent,
    /// Present, and no session holds it.
    Free,
    /// This session holds it.
    Held(Arc<str>),
    /// A session of another program holds it. A put keeps that session on the key, as Consul's own put does.
    Theirs(Arc<str>),
}

/// The expected state of one operation's key.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    pub(crate) state: KeyState,
    /// Whether the op's guard already implies this state, so that no separate check is needed.
    pub(crate) sure: bool,
    /// The random number that is stored in the key's `Flags`. It makes rewriting the same value count as a change, and
    /// identifies the write if the reply is lost (contract 2.5, 10.4).
    pub(crate) flags: u64,
}

/// What it means if Consul rejects a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A guard of the batch does not hold.
    Guard,
    /// The key of the op at this index is not in the expected state.
    State(usize),
    /// The marker, an extra key from which the transaction gets its revision, cannot be written.
    Marker,
}

#[derive(Debug)]
pub(crate) struct Step<'a> {
    pub(crate) op: KvOp<'a>,
    pub(crate) role: Role,
}

/// Returns the first guard on the op's key.
pub(crate) fn guard_of<'a>(batch: &'a Batch, op: &Op) -> Option<&'a Guard> {
    let key = key_of(op).ok()?;
    batch.guards.iter().find(|guard| guard.key() == key)
}

/// Returns whether the transaction needs a marker to get its index, which is the case if it deletes a key and has no put.
pub(crate) fn needs_marker(batch: &Batch, expectations: &[Expected]) -> bool {
    let puts = batch.ops.iter().any(|op| matches!(op, Op::Put { .. }));
    let pairs = batch.ops.iter().zip(expectations);
    !puts && { pairs }.any(|(op, expected)| matches!(op, Op::Delete { .. }) && expected.state != KeyState::Absent)
}

/// Builds the transaction: the guards, then each write in its form, then the marker.
pub(crate) fn steps<'a>(
    batch: &'a Batch,
    expectations: &'a [Expected],
    marker: Option<(&'a str, u64)>,
) -> Result<Vec<Step<'a>>> {
    let mut steps = Vec::with_capacity(batch.guards.len() + 2 * batch.ops.len() + 1);
    for guard in &batch.guards {
        if !in_the_write(batch, expectations, guard) {
            steps.push(Step { op: check(guard), role: Role::Guard });
        }
    }
    for (at, (op, expected)) in batch.ops.iter().zip(expectations).enumerate() {
        let mut forms = Forms { steps: &mut steps, key: name(key_of(op)?), at, expected, guard: guard_of(batch, op) };
        if matches!(op, Op::Put { previous: true, .. })
            && !matches!(expected.state, KeyState::Unknown | KeyState::Absent)
        {
            forms.push(forms.verb("get"));
        }
        match op {
            Op::Put { value, lease: None, .. } => forms.put(value),
            Op::Put { value, lease: Some(lease), .. } => forms.put_held(value, lease)?,
            _ => forms.delete(matches!(op, Op::Delete { previous: true, .. })),
        }
    }
    if let Some((key, flags)) = marker {
        let op = KvOp { value: Some(Base64(b"")), flags: Some(flags), ..KvOp::new("set", key) };
        steps.push(Step { op, role: Role::Marker });
    }
    Ok(steps)
}

/// Whether the write's own steps already check this guard.
fn in_the_write(batch: &Batch, expectations: &[Expected], guard: &Guard) -> bool {
    let written = batch.ops.iter().zip(expectations).find(|(op, _)| key_of(op).is_ok_and(|key| key == guard.key()));
    let Some((op, expected)) = written else { return false };
    if guard_of(batch, op) != Some(guard) {
        return false;
    }
    match (guard, op, &expected.state) {
        (Guard::Absent(_), Op::Put { lease: None, .. }, KeyState::Unknown | KeyState::Absent)
        | (Guard::Unchanged(..), Op::Put { lease: None, .. }, KeyState::Free) => true,
        (Guard::Present(_), _, state) => matches!(state, KeyState::Free | KeyState::Held(_) | KeyState::Theirs(_)),
        _ => false,
    }
}

fn check(guard: &Guard) -> KvOp<'_> {
    let key = name(guard.key());
    match guard {
        Guard::Absent(_) => KvOp::new("check-not-exists", key),
        Guard::Present(_) => KvOp::new("get", key),
        Guard::Unchanged(_, revision) => KvOp { index: Some(revision.get()), ..KvOp::new("check-index", key) },
    }
}

struct Forms<'a, 's> {
    steps: &'s mut Vec<Step<'a>>,
    key: Cow<'a, str>,
    at: usize,
    expected: &'a Expected,
    guard: Option<&'a Guard>,
}

impl<'a> Forms<'a, '_> {
    fn push(&mut self, op: KvOp<'a>) {
        self.steps.push(Step { op, role: Role::State(self.at) });
    }

    fn verb(&self, verb: &'static str) -> KvOp<'a> {
        KvOp::new(verb, self.key.clone())
    }

    fn write(&self, verb: &'static str, value: &'a [u8]) -> KvOp<'a> {
        KvOp { value: Some(Base64(value)), flags: Some(self.expected.flags), ..self.verb(verb) }
    }

    fn check_session(&mut self, session: &'a str) {
        if !self.expected.sure {
            self.push(KvOp { session: Some(session), ..self.verb("check-session") });
        }
    }

    fn check_absent(&mut self) {
        if !matches!(self.guard, Some(Guard::Absent(_))) {
            self.push(self.verb("check-not-exists"));
        }
    }

    fn put(&mut self, value: &'a [u8]) {
        match &self.expected.state {
            KeyState::Unknown | KeyState::Absent => {
                let role =
                    if matches!(self.guard, Some(Guard::Absent(_))) { Role::Guard } else { Role::State(self.at) };
                self.steps.push(Step { op: KvOp { index: Some(0), ..self.write("cas", value) }, role });
            }
            KeyState::Free => {
                self.check_session("");
                match self.guard {
                    Some(Guard::Unchanged(_, revision)) => {
                        let op = KvOp { index: Some(revision.get()), ..self.write("cas", value) };
                        self.steps.push(Step { op, role: Role::Guard });
                    }
                    _ => self.push(self.write("set", value)),
                }
            }
            KeyState::Held(session) => self.push(KvOp { session: Some(session), ..self.write("unlock", value) }),
            KeyState::Theirs(session) => {
                self.check_session(session);
                self.push(self.write("set", value));
            }
        }
    }

    fn put_held(&mut self, value: &'a [u8], lease: &'a LeaseId) -> Result<()> {
        let ours = sessions::session(lease)?;
        match &self.expected.state {
            KeyState::Unknown => {}
            KeyState::Absent => self.check_absent(),
            KeyState::Free => self.check_session(""),
            KeyState::Held(session) if **session == *ours => self.check_session(session),
            KeyState::Held(session) | KeyState::Theirs(session) => {
                self.push(KvOp { session: Some(session), ..self.write("unlock", b"") });
            }
        }
        self.push(KvOp { session: Some(ours), ..self.write("lock", value) });
        Ok(())
    }

    fn delete(&mut self, previous: bool) {
        if self.expected.state == KeyState::Absent {
            return self.check_absent();
        }
        // The `get` detects an absent key, which `delete` would silently accept.
        if previous || !matches!(self.guard, Some(Guard::Unchanged(..))) {
            self.push(self.verb("get"));
        }
        self.push(self.verb("delete"));
    }
}

/// Extracts a key's state from the error message of a failed operation, if possible.
pub(crate) fn state_in_refusal(what: &str) -> Option<KeyState> {
    // The message quotes the key, so only the text after it is compared.
    if what.ends_with("doesn't exist") {
        return Some(KeyState::Absent);
    }
    if let Some((_, after)) = what.rsplit_once("current session \"") {
        let (session, _) = after.split_once('"')?;
        return Some(if session.is_empty() { KeyState::Free } else { KeyState::Held(session.into()) });
    }
    let free =
        ["\" exists", "index is stale", "lock isn't held, or is held by another session", "lock is already held"];
    free.iter().any(|end| what.ends_with(end)).then_some(KeyState::Free)
}

#[cfg(test)]
mod tests {
    use kvdb_core::Revision;

    use super::*;

    const S: &str = "1e14370d-ad5d-f95f-d5f6-e99012520949";
    const L: &str = "b7977181-b40b-f2db-71e1-a3a72977e416";

    fn held(session: &str) -> KeyState {
        KeyState::Held(session.into())
    }

    fn put(lease: Option<&str>, previous: bool) -> Op {
        let lease = lease.map(|lease| LeaseId::Text(lease.into()));
        Op::Put { key: "k".into(), value: "v".into(), lease, previous }
    }

    fn delete(previous: bool) -> Op {
        Op::Delete { key: "k".into(), previous }
    }

    /// The verbs of the steps. `!` marks those whose refusal is a conflict.
    fn verbs(guards: Vec<Guard>, op: Op, state: KeyState, sure: bool) -> String {
        let batch = Batch { guards, ops: vec![op] };
        let expectations = [Expected { state, sure, flags: 7 }];
        let marker = needs_marker(&batch, &expectations).then_some(("_kvdb/deleted", 8));
        let steps = steps(&batch, &expectations, marker).unwrap();
        let name = |step: &Step<'_>| format!("{}{}", step.op.verb, if step.role == Role::Guard { "!" } else { "" });
        steps.iter().map(name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_write_has_a_form_for_each_state() {
        let absent = || vec![Guard::Absent("k".into())];
        let present = || vec![Guard::Present("k".into())];
        let same = || vec![Guard::Unchanged("k".into(), Revision::new(9))];
        let none = Vec::new;
        let table: Vec<(Vec<Guard>, Op, KeyState, bool, &str)> = vec![
            (none(), put(None, false), KeyState::Unknown, false, "cas"),
            (none(), put(None, true), KeyState::Absent, false, "cas"),
            (none(), put(None, false), KeyState::Free, false, "check-session set"),
            (none(), put(None, true), KeyState::Free, false, "get check-session set"),
            (none(), put(None, false), held(S), false, "unlock"),
            (none(), put(Some(L), false), KeyState::Unknown, false, "lock"),
            (none(), put(Some(L), true), KeyState::Absent, false, "check-not-exists lock"),
            (none(), put(Some(L), false), KeyState::Free, false, "check-session lock"),
            (none(), put(Some(L), false), held(L), false, "check-session lock"),
            (none(), put(Some(L), true), held(S), false, "get unlock lock"),
            (absent(), put(None, false), KeyState::Unknown, false, "cas!"),
            (absent(), put(Some(L), false), KeyState::Absent, false, "check-not-exists! lock"),
            (present(), put(None, false), KeyState::Free, false, "check-session set"),
            (present(), put(None, false), held(S), false, "unlock"),
            (present(), delete(false), KeyState::Free, false, "get delete set"),
            (same(), put(None, false), KeyState::Free, true, "cas!"),
            (same(), put(None, false), KeyState::Free, false, "check-session cas!"),
            (same(), put(None, false), held(S), true, "check-index! unlock"),
            (same(), put(Some(L), false), KeyState::Free, true, "check-index! lock"),
            (same(), put(Some(L), false), held(S), true, "check-index! unlock lock"),
            (same(), delete(false), KeyState::Free, false, "check-index! delete set"),
            (same(), delete(true), held(S), false, "check-index! get delete set"),
            (none(), delete(true), KeyState::Free, false, "get delete set"),
            (none(), delete(false), KeyState::Absent, false, "check-not-exists"),
        ];
        for (guards, op, state, sure, expected) in table {
            let case = format!("{guards:?} {op:?} {state:?} {sure}");
            assert_eq!(verbs(guards, op, state, sure), expected, "{case}");
        }
    }

    #[test]
    fn guards_beside_the_writes_are_checked_first() {
        let batch = Batch {
            guards: vec![
                Guard::Present("a".into()),
                Guard::Absent("b".into()),
                Guard::Unchanged("k".into(), Revision::new(1)),
                Guard::Unchanged("k".into(), Revision::new(2)),
            ],
            ops: vec![put(None, false)],
        };
        let expectations = [Expected { state: KeyState::Free, sure: true, flags: 1 }];
        let steps = steps(&batch, &expectations, None).unwrap();
        let verbs: Vec<&str> = steps.iter().map(|step| step.op.verb).collect();
        assert_eq!(verbs, ["get", "check-not-exists", "check-index", "cas"]);
    }

    #[test]
    fn a_refusal_shows_the_state_of_the_key_whatever_its_name_is() {
        for key in ["a", "a\\\" exists", "current session \\\"x\\\" != ", "doesn't exist"] {
            let table = [
                (format!("failed to set key \"{key}\", index is stale"), Some(KeyState::Free)),
                (format!("key \"{key}\" exists"), Some(KeyState::Free)),
                (format!("key \"{key}\" doesn't exist"), Some(KeyState::Absent)),
                (format!("failed to check session, key \"{key}\" doesn't exist"), Some(KeyState::Absent)),
                (format!("failed session check for key \"{key}\", current session \"{S}\" != \"\""), Some(held(S))),
                (
                    format!("failed session check for key \"{key}\", current session \"\" != \"{S}\""),
                    Some(KeyState::Free),
                ),
                (
                    format!("failed to unlock key \"{key}\", lock isn't held, or is held by another session"),
                    Some(KeyState::Free),
                ),
                (format!("failed to lock key \"{key}\", lock is already held"), Some(KeyState::Free)),
                (format!("something about \"{key}\" that nobody knows"), None),
            ];
            for (what, expected) in table {
                let found = state_in_refusal(&what);
                // The name of a key can make an unknown text look like a known one, but not the reverse.
                if expected.is_some() || key == "a" {
                    assert_eq!(found, expected, "{what}");
                }
            }
        }
    }
}
