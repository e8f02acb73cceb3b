//! Searches for an order of one key's calls that explains every result, with the algorithm of Wing and Gong and Lowe's
//! cache.
//!
//! A call takes effect at one moment between its invocation and its return. A call with an unknown outcome takes effect
//! at any moment after its invocation, or never. Keys are checked one by one: a history is linearizable if that of each
//! key is.
//!
//! Trying every order of the unknown calls would take too long, and two facts avoid that. A write that somebody has read took effect
//! before that read returned. Writes that nobody has read differ only in their condition, so one order stands for all.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use super::register::{Held, Names, step};
use super::{Call, Effect, Part, Reply, Timestamp, When};

/// The most states to search for one key. A run that needs more is an error, because it was not decided: use fewer
/// calls per key.
const STATES: usize = 2_000_000;

/// Stands for the value of each unknown write that no call mentions.
const UNSEEN: u64 = u64::MAX;

/// What the check looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Keys.
    pub keys: usize,
    /// Calls on these keys. A call on several keys counts for each.
    pub calls: usize,
    /// States that the search went through.
    pub states: usize,
}

/// Searches for an order of the calls of each key. Every key is absent at first.
///
/// # Errors
/// The first key without such an order, with the results that cannot be explained.
pub fn check(calls: &[Call]) -> Result<Checked, String> {
    let mut keys: BTreeMap<&str, Vec<Item>> = BTreeMap::new();
    let mut names: HashMap<&str, Names> = HashMap::new();
    for call in calls {
        for part in &call.parts {
            if let Reply::Done(Some(seen)) = part.reply
                && part.effect != Effect::Delete
            {
                names.entry(&part.key).or_default().insert(seen.modified, seen.id);
            }
            if let Some(item) = Item::of(call, part) {
                keys.entry(&part.key).or_default().push(item);
            }
        }
    }
    let mut checked = Checked { keys: keys.len(), ..Checked::default() };
    let none = Names::new();
    for (key, items) in keys {
        checked.calls += items.len();
        let search = Search::new(items, names.get(key).unwrap_or(&none));
        checked.states += search.run().map_err(|why| format!("{key} is not linearizable: {why}"))?;
    }
    Ok(checked)
}

/// A part of a call that may have had an effect or showed something.
#[derive(Clone, Copy, Debug)]
struct Item {
    client: usize,
    verb: &'static str,
    invoked: Timestamp,
    returned: Timestamp,
    asked: (When, Effect),
    reply: Reply,
}

impl Item {
    fn of(call: &Call, part: &Part) -> Option<Self> {
        let unknown = part.reply == Reply::Unknown;
        if part.reply == Reply::Failed || unknown && part.effect == Effect::Read {
            return None;
        }
        Some(Self {
            client: call.client,
            verb: call.verb,
            invoked: call.invoked,
            returned: if unknown { Timestamp::MAX } else { call.returned },
            asked: (part.when, part.effect),
            reply: part.reply,
        })
    }
}

/// Gives each unknown put the time by which it was read, or else the value [`UNSEEN`].
fn narrow_unknown_puts(items: &mut [Item]) {
    let mut read_by: HashMap<u64, Timestamp> = HashMap::new();
    for item in items.iter() {
        if let Reply::Done(Some(seen)) = item.reply {
            read_by.entry(seen.id).and_modify(|time| *time = item.returned.min(*time)).or_insert(item.returned);
        }
        if let When::Is(id) = item.asked.0 {
            read_by.entry(id).or_insert(Timestamp::MAX);
        }
    }
    for item in items.iter_mut().filter(|item| item.reply == Reply::Unknown) {
        let Effect::Put(id) = &mut item.asked.1 else { continue };
        match read_by.get(id) {
            Some(time) => item.returned = item.invoked.max(*time),
            None => *id = UNSEEN,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, verb, invoked, returned, asked: (when, effect), reply } = self;
        write!(f, "client {client} {verb} ({when:?}, {effect:?}) from {invoked} to {returned}: {reply:?}")
    }
}

struct Search<'a> {
    /// In the order of invocation: first the calls that are known to have taken effect, then the others.
    items: Vec<Item>,
    known: usize,
    names: &'a Names,
    done: Vec<u64>,
    /// Every known item before this one is done.
    low: usize,
}

/// A step of the search: the candidates for the next call, and the state to go back to.
struct Frame {
    candidates: Vec<usize>,
    next: usize,
    state: Option<Held>,
    low: usize,
    taken: Option<usize>,
}

impl<'a> Search<'a> {
    fn new(mut items: Vec<Item>, names: &'a Names) -> Self {
        narrow_unknown_puts(&mut items);
        items.sort_by_key(|item| (item.returned == Timestamp::MAX, item.invoked));
        let known = items.partition_point(|item| item.returned != Timestamp::MAX);
        let done = vec![0; items.len().div_ceil(64)];
        Self { items, known, names, done, low: 0 }
    }

    fn is_done(&self, item: usize) -> bool {
        self.done[item / 64] >> (item % 64) & 1 == 1
    }

    fn flip(&mut self, item: usize) {
        self.done[item / 64] ^= 1 << (item % 64);
    }

    /// The candidates for the next call: no other open call may have returned before it was invoked. Calls with an
    /// unknown outcome come last, because they are rarely needed.
    fn candidates(&self) -> Vec<usize> {
        let mut first_return = Timestamp::MAX;
        let mut candidates = Vec::new();
        for n in self.low..self.known {
            let item = &self.items[n];
            if item.invoked > first_return {
                break;
            }
            if !self.is_done(n) {
                first_return = first_return.min(item.returned);
                candidates.push(n);
            }
        }
        candidates.retain(|n| self.items[*n].invoked <= first_return);
        let mut kinds = Vec::new();
        for (n, item) in self.items.iter().enumerate().skip(self.known) {
            if !self.is_done(n) && item.invoked <= first_return && !kinds.contains(&item.asked) {
                kinds.push(item.asked);
                candidates.push(n);
            }
        }
        candidates
    }

    /// Runs the search. Returns the number of states.
    fn run(mut self) -> Result<usize, String> {
        let mut seen: HashSet<(Vec<u64>, Option<Held>)> = HashSet::new();
        let (mut state, mut furthest) = (None, (0, None, Vec::new()));
        let mut frames = vec![Frame { candidates: self.candidates(), next: 0, state, low: 0, taken: None }];
        while self.low < self.known {
            if seen.len() > STATES {
                return Err(format!("undecided after {STATES} states of {} calls", self.items.len()));
            }
            let Some(frame) = frames.last_mut() else {
                return Err(self.explain(&furthest));
            };
            let Some(&item) = frame.candidates.get(frame.next) else {
                let Some(frame) = frames.pop() else { continue };
                if let Some(taken) = frame.taken {
                    self.flip(taken);
                }
                (state, self.low) = (frame.state, frame.low);
                continue;
            };
            frame.next += 1;
            let Item { asked, reply, .. } = self.items[item];
            let Some(next) = step(state, asked, reply, self.names) else { continue };
            self.flip(item);
            if !seen.insert((self.done.clone(), next)) {
                self.flip(item);
                continue;
            }
            let (before, low) = (state, self.low);
            state = next;
            while self.low < self.known && self.is_done(self.low) {
                self.low += 1;
            }
            let candidates = self.candidates();
            if self.low > furthest.0 {
                furthest = (self.low, state, candidates.clone());
            }
            frames.push(Frame { candidates, next: 0, state: before, low, taken: Some(item) });
        }
        Ok(seen.len())
    }

    fn explain(&self, (low, state, candidates): &(usize, Option<Held>, Vec<usize>)) -> String {
        let stuck: Vec<_> = if *low == 0 { self.candidates() } else { candidates.clone() };
        let shown = |n: &usize| self.items[*n].to_string();
        let stuck: Vec<String> = stuck.iter().take(6).map(shown).collect();
        let writer = state.and_then(|held| {
            self.items.iter().find(|item| item.asked.1 == Effect::Put(held.id)).map(|item| format!(", by {item}"))
        });
        format!(
            "after {low} of {} calls it holds {state:?}{}, and none can be next of {}",
            self.known,
            writer.unwrap_or_default(),
            stuck.join("; ")
        )
    }
}
