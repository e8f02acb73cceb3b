//! Lists a directory and all znodes below it at a single zxid.
//!
//! ZooKeeper has no recursive read, so a list first discovers the nodes level by level, then reads them all in one atomic
//! request. If that request finds new nodes, the list retries. A large range is read in parts instead, under a watch that shows
//! what has changed meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::backend::Annotation;
use kvdb_core::{Consistency, Entry, Fetched, Key, KeyRange, Page, Result, Revision, Scan};
use kvdb_net::pages;

use crate::connection::Client;
use crate::keys::snapshot;
use crate::keys::tree::{Known, Nodes, Reading, explore, read};
use crate::state::Ensemble;
use crate::znode::layout::Layout;
use crate::znode::{Stat, path};

/// How many times to read a range while new nodes keep appearing.
const ROUNDS: usize = 4;

/// Atomically reads all directories and the values of the first `limit` keys. Returns `None` if they do not fit in one
/// request, or if the first keys keep changing.
async fn read_first(
    client: &Client,
    range: &KeyRange,
    known: &mut Known,
    limit: usize,
    scan: &Scan,
) -> Result<Option<Reading>> {
    for _ in 0..ROUNDS {
        let directories = known.directories.clone();
        // The read adds the other value nodes again.
        known.value_nodes = known.first(limit, scan);
        let reading = read(client, range, known, true).await?;
        if !reading.at_once {
            break;
        }
        if !known.directories.is_subset(&directories) {
            explore(client, range, known).await?;
        } else if known.first(limit, scan).keys().all(|path| reading.nodes.contains_key(path)) {
            return Ok(Some(reading));
        }
    }
    Ok(None)
}

impl Ensemble {
    /// Lists a range at one zxid. Falls back to a watch if the range does not fit in one request or new keys keep
    /// appearing.
    pub(crate) async fn list(self: &Arc<Self>, range: &KeyRange, scan: &Scan) -> Result<Vec<Page>> {
        let (how, values) = (&scan.read, !scan.keys_only && !scan.count_only);
        let names = |entries: Vec<Entry>| entries.into_iter().map(|entry| entry.key).collect();
        let split = |revision: i64, entries: Vec<Entry>| {
            let (entries, names) = if values { (entries, Vec::new()) } else { (Vec::new(), names(entries)) };
            pages(Revision::new(revision.cast_unsigned()), entries, names, scan)
        };
        if range.is_empty() {
            return Ok(split(self.sessions.seen(), Vec::new()));
        }
        if let Some(key) = range.as_single() {
            let Fetched { entry, revision } = self.get(key, how).await?;
            return Ok(split(revision.get().cast_signed(), entry.into_iter().collect()));
        }
        let root = self.layout().root(range)?;
        let client = self.sessions.client().await?;
        let below = self.layout().prefix(&root).unwrap_or_default();
        let shown = self.begin_read(&client, how.consistency, &below).await?;
        let mut known = Known::below(self.layout(), &root);
        let exploring = explore(&client, range, &mut known);
        match how.consistency {
            Consistency::Linearizable => self.sessions.fresh(&client, exploring).await?,
            _ => exploring.await?,
        }
        // In the plain layout, we cannot tell whether a znode is a key without reading its data.
        if let Some(limit) = scan.limit.filter(|_| values && !scan.total && self.layout() == Layout::Native)
            && let Some(reading) = read_first(&client, range, &mut known, limit, scan).await?
        {
            self.sessions.note(reading.newest);
            return Ok(split(shown.max(reading.newest), self.entries(reading.nodes)));
        }
        let rounds = if values && known.is_large() { 0 } else { ROUNDS };
        for _ in 0..rounds {
            let mut reading = read(&client, range, &mut known, values).await?;
            if !reading.unknown && reading.at_once {
                self.sessions.note(reading.newest);
                let newest = shown.max(reading.newest);
                let paths = known.directories.iter().chain(known.value_nodes.keys());
                let hidden = self.hidden_parents(scan, paths, &reading.nodes);
                reading.nodes.retain(|path, node| self.shows(scan, hidden.as_ref(), path, node));
                if values {
                    return Ok(split(newest, self.entries(reading.nodes)));
                }
                let mut names: Vec<Key> = known.value_nodes.into_values().collect();
                names.extend(reading.nodes.into_values().map(|(key, ..)| key));
                names.sort_unstable();
                return Ok(pages(Revision::new(newest.cast_unsigned()), Vec::new(), names, scan));
            }
            if !reading.at_once {
                break;
            }
            explore(&client, range, &mut known).await?;
        }
        let (nodes, last) = snapshot::whole(self, range).await?;
        let paths: Vec<String> = nodes.keys().filter(|_| self.layout() == Layout::Plain).cloned().collect();
        let mut nodes: Nodes = nodes.into_iter().filter_map(|(path, node)| Some((path, node?))).collect();
        let hidden = self.hidden_parents(scan, paths.iter(), &nodes);
        nodes.retain(|path, node| self.shows(scan, hidden.as_ref(), path, node));
        Ok(split(shown.max(last), self.entries(nodes)))
    }

    /// Returns the empty parent nodes that the scan omits, or `None` if it omits all of them.
    ///
    /// A scan for parents omits those that contain kvdb's internal nodes. A backup also omits those that a permanent child
    /// implies, so that other stores get no empty key for each directory.
    fn hidden_parents<'a>(
        &self,
        scan: &Scan,
        paths: impl Iterator<Item = &'a String>,
        nodes: &Nodes,
    ) -> Option<BTreeSet<String>> {
        if self.layout() == Layout::Native || (!scan.parents && scan.annotations.is_none()) {
            return None;
        }
        let is_implying =
            |path: &String| !scan.parents && nodes.get(path).is_some_and(|(.., stat)| stat.ephemeral_owner == 0);
        let mut hidden = BTreeSet::new();
        for path in paths.filter(|path| !self.layout().is_plain(path) || is_implying(path)) {
            let mut above = path::parent(path);
            while above != "/" && hidden.insert(above.to_owned()) {
                above = path::parent(above);
            }
        }
        Some(hidden)
    }

    /// Returns whether the scan includes a node, and annotates the node if an ordinary list would not.
    fn shows(&self, scan: &Scan, hidden: Option<&BTreeSet<String>>, path: &str, node: &(Key, Bytes, Stat)) -> bool {
        let (key, value, stat) = node;
        if self.layout().lists(value, stat) {
            return true;
        }
        if let Some(annotations) = &scan.annotations {
            annotations.add(key.clone(), Annotation::Unlisted);
        }
        hidden.is_some_and(|hidden| !hidden.contains(path))
    }

    /// Returns the entries of these nodes in key order.
    pub(crate) fn entries(&self, nodes: impl IntoIterator<Item = (String, (Key, Bytes, Stat))>) -> Vec<Entry> {
        let nodes = nodes.into_iter();
        let mut entries: Vec<Entry> =
            nodes.map(|(value_node, (key, value, stat))| self.entry(key, &value_node, value, &stat)).collect();
        // The tree's order is `a, a/b, a-b`; byte order is `a, a-b, a/b`.
        entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        entries
    }
}
