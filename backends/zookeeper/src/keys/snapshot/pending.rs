//! Tracks watch events that have not been processed yet, and uses them to decide whether a read is a snapshot at a given
//! zxid.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kvdb_core::Key;

use crate::connection::wire::EventKind;
use crate::znode::Stat;

/// A node as it was read; `None` where there is none.
pub(crate) type Node = Option<(Key, Bytes, Stat)>;

/// Value nodes that changed since they were read.
#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) value_nodes: HashMap<String, Events>,
    /// The newest zxid of any event.
    pub(crate) last: i64,
}

/// Summarizes a value node's events since it was last read.
pub(crate) struct Events {
    first: i64,
    last: i64,
    /// The first event created it, so it did not exist before.
    made: bool,
    /// The last event deleted it.
    gone: bool,
}

impl Pending {
    pub(crate) fn note(&mut self, value_node: String, transaction: i64, event: EventKind) {
        self.last = self.last.max(transaction);
        let (made, gone) = (event == EventKind::Created, event == EventKind::Deleted);
        let events =
            self.value_nodes.entry(value_node).or_insert(Events { first: transaction, last: transaction, made, gone });
        (events.last, events.gone) = (transaction, gone);
    }

    /// Returns whether a node that was read has the state that it had at `zxid`, which is not newer than the read.
    fn is_exact(&self, value_node: &str, node: &Node, zxid: i64) -> bool {
        let events = self.value_nodes.get(value_node);
        match node {
            Some((_, _, stat)) => stat.mzxid <= zxid,
            None => events.is_none_or(|events| match events.last <= zxid {
                true => events.gone,
                false => events.first > zxid && events.made,
            }),
        }
    }

    /// Returns `None` if `replies` is a snapshot at `zxid`. Otherwise returns the next zxid to try: that of the newest
    /// write in `replies`, if it is above `zxid`, or else that of the last event on those nodes, which can be newer than
    /// the read.
    pub(crate) fn moved(&self, zxid: i64, replies: &HashMap<String, Node>) -> Option<Moved> {
        if replies.iter().all(|(value_node, node)| self.is_exact(value_node, node, zxid)) {
            return None;
        }
        let newest = replies.values().flatten().map(|(_, _, stat)| stat.mzxid).max();
        match newest.filter(|newest| *newest > zxid) {
            Some(shown) => Some(Moved { to: shown, shown: true }),
            None => {
                let noted =
                    replies.keys().filter_map(|value_node| self.value_nodes.get(value_node)).map(|events| events.last);
                Some(Moved { to: noted.max().unwrap_or(zxid), shown: false })
            }
        }
    }

    /// Removes the events up to `zxid`. Returns the value nodes whose state at `zxid` the read does not show.
    pub(crate) fn take_up_to(&mut self, zxid: i64, shown: bool, replies: &HashMap<String, Node>) -> HashSet<String> {
        let unread = self
            .value_nodes
            .iter()
            .filter(|(value_node, events)| events.first <= zxid && !replies.contains_key(*value_node));
        let mut missing: HashSet<String> = unread.map(|(value_node, _)| value_node.clone()).collect();
        let written_since = |value_node: &String, node: &Node| match (self.value_nodes.get(value_node), node) {
            (Some(events), Some((_, _, stat))) => events.first <= zxid && stat.mzxid < events.last,
            _ => false,
        };
        let inexact = replies.iter().filter(|(value_node, node)| {
            !self.is_exact(value_node, node, zxid) || (!shown && written_since(value_node, node))
        });
        missing.extend(inexact.map(|(value_node, _)| value_node.clone()));
        self.value_nodes.retain(|_, events| events.last > zxid);
        for events in self.value_nodes.values_mut().filter(|events| events.first <= zxid) {
            (events.first, events.made) = (zxid.saturating_add(1), false);
        }
        missing
    }
}

/// The new target zxid for a snapshot.
pub(crate) struct Moved {
    pub(crate) to: i64,
    /// Whether the read is at least as new as `to`.
    pub(crate) shown: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(mzxid: i64) -> Node {
        Some((Key::from("k"), Bytes::new(), Stat { mzxid, ..Stat::default() }))
    }

    /// Returns the zxid that replaces zxid 10, and the nodes that must be read then.
    fn step(noted: &[(&str, i64, EventKind)], replies: &[(&str, Node)]) -> (Option<i64>, Vec<String>, Pending) {
        let mut pending = Pending::default();
        for (value_node, transaction, event) in noted {
            pending.note((*value_node).to_owned(), *transaction, *event);
        }
        let replies = replies.iter().map(|(value_node, node)| ((*value_node).to_owned(), node.clone())).collect();
        let moved = pending.moved(10, &replies);
        let (zxid, shown) = moved.as_ref().map_or((10, true), |moved| (moved.to, moved.shown));
        let mut missing: Vec<String> = pending.take_up_to(zxid, shown, &replies).into_iter().collect();
        missing.sort_unstable();
        (moved.map(|moved| moved.to), missing, pending)
    }

    #[test]
    fn events_after_the_read_do_not_move_the_zxid() {
        use EventKind::{Changed, Created};
        let (moved, missing, pending) =
            step(&[("new", 12, Created), ("a", 13, Changed)], &[("a", node(9)), ("b", None)]);
        assert_eq!((moved, missing.len(), pending.value_nodes.len()), (None, 0, 2));
    }

    #[test]
    fn the_rest_of_a_partly_delivered_transaction_is_read_too() {
        let (moved, missing, pending) = step(&[("b", 10, EventKind::Deleted)], &[("a", None)]);
        assert_eq!((moved, missing, pending.value_nodes.len()), (None, vec!["b".to_owned()], 0));
    }

    #[test]
    fn a_key_that_is_written_all_the_time_moves_the_zxid_to_that_of_the_read() {
        use EventKind::Changed;
        // `a` was written again after the read. `b` was written before the read, so it must be read too.
        let (moved, missing, pending) =
            step(&[("a", 11, Changed), ("a", 12, Changed), ("b", 11, Changed), ("a", 14, Changed)], &[("a", node(12))]);
        assert_eq!((moved, missing), (Some(12), vec!["b".to_owned()]));
        assert_eq!(
            pending.value_nodes.into_iter().map(|(value_node, events)| (value_node, events.first)).collect::<Vec<_>>(),
            [("a".to_owned(), 13)]
        );
    }

    #[test]
    fn an_absent_node_moves_the_zxid_only_if_it_was_deleted_later() {
        use EventKind::{Created, Deleted};
        assert_eq!(step(&[("a", 9, Deleted)], &[("a", None)]).0, None);
        // Created after the read.
        assert_eq!(step(&[("a", 12, Created)], &[("a", None)]).0, None);
        // The node existed at zxid 10, with an unknown value.
        let (moved, missing, _) = step(&[("a", 12, Deleted)], &[("a", None), ("b", node(5))]);
        assert_eq!((moved, missing.len()), (Some(12), 0));
        // It was deleted and created again, so it must be read again.
        let (moved, missing, _) = step(&[("a", 12, Deleted), ("a", 13, Created)], &[("a", None)]);
        assert_eq!((moved, missing), (Some(13), vec!["a".to_owned()]));
    }
}
