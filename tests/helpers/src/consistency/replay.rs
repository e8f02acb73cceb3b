//! Compares the store's own history with the results of the clients, for stores whose revisions order every write.
//!
//! Every acknowledged write must be in the history once, at its revision. All other changes must be writes with an
//! unknown outcome. Every read must show the state at its revision, and revisions must not go back in real time.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Call, Effect, Part, Reply, Seen, Timestamp, When};

/// One change of a key in the store's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key.
    pub key: String,
    /// The number of the value, or `None` for a deletion.
    pub id: Option<u64>,
    /// The revision that created the key, since its last deletion.
    pub created: u64,
    /// The revision of the change.
    pub revision: u64,
    /// The writes since the creation, where the store counts them.
    pub version: Option<u64>,
}

/// What the comparison found; the lists are empty if the store kept its promises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Acknowledged writes that are not in the history.
    pub lost: Vec<String>,
    /// Writes that are in the history more than once.
    pub doubled: Vec<String>,
    /// Changes that no client made, or that were refused.
    pub invented: Vec<String>,
    /// Reads and writes with an older revision than a call that returned before them.
    pub stale: Vec<String>,
    /// Results that differ from the history.
    pub wrong: Vec<String>,
    /// The number of calls with an unknown outcome that are in the history.
    pub unknown_applied: usize,
}

impl Found {
    /// The first findings of each kind, or `None` if there are none.
    #[must_use]
    pub fn explain(&self) -> Option<String> {
        let kinds = [
            ("lost", &self.lost),
            ("doubled", &self.doubled),
            ("invented", &self.invented),
            ("stale", &self.stale),
            ("wrong", &self.wrong),
        ];
        let delivered: Vec<String> = kinds
            .iter()
            .filter(|(_, found)| !found.is_empty())
            .map(|(kind, found)| {
                let first: Vec<_> = found.iter().take(3).map(String::as_str).collect();
                format!("{} {kind}: {}", found.len(), first.join("; "))
            })
            .collect();
        (!delivered.is_empty()).then(|| delivered.join("\n"))
    }
}

/// Compares the results with the history. Every key is absent at first.
#[must_use]
pub fn check(calls: &[Call], history: &[Written]) -> Found {
    let mut replay = Replay::new(calls);
    for written in history {
        replay.walk(written);
    }
    replay.finish()
}

/// A part of a call, by the indexes of both.
type PartId = (usize, usize);

struct Replay<'a> {
    calls: &'a [Call],
    puts: HashMap<u64, PartId>,
    deletions: HashMap<(&'a str, u64), PartId>,
    /// Deletions with an unknown outcome that are not found yet.
    maybe: HashMap<&'a str, Vec<PartId>>,
    state: BTreeMap<String, Seen>,
    /// The state of each key after each of its changes.
    past: HashMap<String, Vec<(u64, Option<Seen>)>>,
    applied: HashMap<PartId, u64>,
    last: u64,
    found: Found,
}

impl<'a> Replay<'a> {
    fn new(calls: &'a [Call]) -> Self {
        let (mut puts, mut deletions, mut maybe) = (HashMap::new(), HashMap::new(), HashMap::<_, Vec<_>>::new());
        for (n, call) in calls.iter().enumerate() {
            for (m, part) in call.parts.iter().enumerate() {
                match (part.effect, part.reply) {
                    (Effect::Put(id), _) => {
                        puts.insert(id, (n, m));
                    }
                    (Effect::Delete, Reply::Done(Some(seen))) => {
                        deletions.insert((part.key.as_str(), seen.modified), (n, m));
                    }
                    (Effect::Delete, Reply::Unknown) => maybe.entry(part.key.as_str()).or_default().push((n, m)),
                    _ => {}
                }
            }
        }
        Self {
            calls,
            puts,
            deletions,
            maybe,
            state: BTreeMap::new(),
            past: HashMap::new(),
            applied: HashMap::new(),
            last: 0,
            found: Found::default(),
        }
    }

    fn call(&self, part_id: PartId) -> &'a Call {
        &self.calls[part_id.0]
    }

    fn part(&self, part_id: PartId) -> &'a Part {
        &self.calls[part_id.0].parts[part_id.1]
    }

    fn walk(&mut self, written: &Written) {
        let before = self.state.get(&written.key).copied();
        if written.revision < self.last {
            self.found.wrong.push(format!("the history goes back from {} to {written:?}", self.last));
        }
        self.last = written.revision;
        if before.is_some_and(|before| before.modified == written.revision) {
            self.found.doubled.push(format!("two changes of one key in one revision: {written:?}"));
        }
        let after = match written.id {
            Some(id) => self.put(written, id, before),
            None => self.deletion(written, before),
        };
        match after {
            Some(seen) => self.state.insert(written.key.clone(), seen),
            None => self.state.remove(&written.key),
        };
        self.past.entry(written.key.clone()).or_default().push((written.revision, after));
    }

    fn put(&mut self, written: &Written, id: u64, before: Option<Seen>) -> Option<Seen> {
        let after = Seen { id, created: written.created, modified: written.revision, version: written.version };
        let created = before.map_or(written.revision, |before| before.created);
        let version = before.map_or(Some(1), |before| before.version.map(|version| version + 1));
        if written.created != created || written.version.is_some() && written.version != version {
            self.found.wrong.push(format!("{written:?} over {before:?}"));
        }
        match self.puts.get(&id).copied() {
            Some(part_id) if self.part(part_id).key == written.key => {
                self.note_applied(part_id, written, before, after)
            }
            _ => self.found.invented.push(format!("nobody wrote {written:?}")),
        }
        Some(after)
    }

    fn deletion(&mut self, written: &Written, before: Option<Seen>) -> Option<Seen> {
        let Some(old) = before else {
            self.found.wrong.push(format!("{written:?} of an absent key"));
            return None;
        };
        let gone = Seen { modified: written.revision, ..old };
        if let Some(part_id) = self.deletions.get(&(written.key.as_str(), written.revision)).copied() {
            self.note_applied(part_id, written, before, gone);
            return None;
        }
        let parts = self.maybe.get(written.key.as_str()).map(Vec::as_slice).unwrap_or_default();
        // The earliest fitting call is chosen, because that allows the most orders.
        let fits = |part_id: &&PartId| {
            !self.applied.contains_key(*part_id)
                && match self.part(**part_id).when {
                    When::Is(id) => id == old.id,
                    _ => true,
                }
        };
        match parts.iter().filter(fits).min_by_key(|part_id| self.call(**part_id).invoked).copied() {
            Some(part_id) => self.note_applied(part_id, written, before, gone),
            None => self.found.invented.push(format!("nobody deleted {written:?}")),
        }
        None
    }

    /// Checks that this change is the part of a call: it has the returned pair, its condition held, and it was applied
    /// once.
    fn note_applied(&mut self, part_id: PartId, written: &Written, before: Option<Seen>, shown: Seen) {
        let (call, part) = (self.call(part_id), self.part(part_id));
        if let Some(earlier) = self.applied.insert(part_id, written.revision) {
            self.found.doubled.push(format!("at {earlier} and {}: {call:?}", written.revision));
        }
        let holds = match part.when {
            When::Any => true,
            When::Absent => before.is_none(),
            When::Present => before.is_some(),
            When::Is(id) => before.is_some_and(|before| before.id == id),
        };
        if !holds {
            self.found.wrong.push(format!("done over {before:?} at {}: {call:?}", written.revision));
        }
        match part.reply {
            Reply::Done(seen) if seen == Some(shown) => {}
            Reply::Unknown => {}
            Reply::Done(_) => self.found.wrong.push(format!("{shown:?} was returned as: {call:?}")),
            Reply::Refused(_) | Reply::Failed => self.found.invented.push(format!("{shown:?} was refused: {call:?}")),
        }
    }

    fn finish(mut self) -> Found {
        let mut placed = Vec::new();
        for (n, call) in self.calls.iter().enumerate() {
            let mut revisions = HashSet::new();
            for (m, part) in call.parts.iter().enumerate().filter(|(_, part)| part.effect != Effect::Read) {
                match (self.applied.get(&(n, m)), part.reply) {
                    (Some(revision), _) => {
                        revisions.insert(Some(*revision));
                    }
                    (None, Reply::Done(_)) => self.found.lost.push(format!("{call:?}")),
                    (None, _) => {
                        revisions.insert(None);
                    }
                }
            }
            if revisions.len() > 1 {
                self.found.wrong.push(format!("half of it was applied: {call:?}"));
            }
            let applied_at = revisions.into_iter().next().flatten();
            self.found.unknown_applied += usize::from(applied_at.is_some() && call.is_unknown());
            if let Some(applied_at) = applied_at
                && call.revision.is_some_and(|delivered| delivered != applied_at)
            {
                self.found.wrong.push(format!("applied at {applied_at}: {call:?}"));
            }
            self.reads(call);
            if let Some(revision) = call.revision.or(applied_at) {
                placed.push(Placed { call, revision, returned: returned(call) });
            }
        }
        self.in_real_time(placed);
        self.found
    }

    fn reads(&mut self, call: &Call) {
        let Some(revision) = call.revision else { return };
        for part in call.parts.iter().filter(|part| part.effect == Effect::Read) {
            let Reply::Done(seen) = part.reply else { continue };
            let past = self.past.get(&part.key).map(Vec::as_slice).unwrap_or_default();
            let upto = past.partition_point(|(at, _)| *at <= revision);
            let there = upto.checked_sub(1).and_then(|n| past[n].1);
            if there != seen {
                self.found.wrong.push(format!("{} is {there:?} at {revision}: {call:?}", part.key));
            }
        }
    }

    /// Checks that no call has an older revision than a call that returned before it began.
    fn in_real_time(&mut self, mut placed: Vec<Placed<'_>>) {
        placed.sort_by_key(|placed| placed.call.invoked);
        let mut replied: Vec<(Timestamp, u64)> =
            placed.iter().map(|placed| (placed.returned, placed.revision)).collect();
        replied.sort_unstable();
        let (mut next, mut greatest) = (0, 0);
        for Placed { call, revision, .. } in placed {
            while let Some((_, earlier)) = replied.get(next).filter(|(returned, _)| *returned < call.invoked) {
                greatest = greatest.max(*earlier);
                next += 1;
            }
            let writes = call.parts.iter().any(|part| part.effect != Effect::Read && part.reply != Reply::Failed);
            let late =
                if writes && (call.wrote() || call.is_unknown()) { revision <= greatest } else { revision < greatest };
            if late {
                self.found
                    .stale
                    .push(format!("{greatest} was returned before it began, it is at {revision}: {call:?}"));
            }
        }
    }
}

struct Placed<'a> {
    call: &'a Call,
    revision: u64,
    returned: Timestamp,
}

fn returned(call: &Call) -> Timestamp {
    if call.is_unknown() { Timestamp::MAX } else { call.returned }
}
