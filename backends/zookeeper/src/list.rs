//! Lists a directory and all znodes below it at a single zxid.
//!
//! ZooKeeper has no recursive read, so a list first discovers the nodes level by level, then reads them all in one atomic
//! request. If that request finds new nodes, the list retries. A large range is read in parts instead, under a watch that shows
//! what has changed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::backend::Annotation;
use kvdb_core::{Consistency, Entry, Fetched, Key, KeyRange, Page, Result, Revision, Scan};
use kvdb_net::{common_prefix, pages};

use crate::backend::Shared;
use crate::budget::Client;
use crate::layout::Layout;
use crate::multi_read::{Found, NodeRead, read_in_parts, read_nodes};
use crate::silence::Children;
use crate::wire::Stat;
use crate::{path, watch};

/// How many times to read a range while new nodes keep appearing.
const ROUNDS: usize = 4;

/// A range with more nodes than this is read in parts. An atomic read would first need a request for the size of each.
const LARGE: usize = 512;

/// Keys with their values, by path.
type Nodes = BTreeMap<String, (Key, Bytes, Stat)>;

/// The nodes discovered so far in a range.
pub(crate) struct Known {
    layout: Layout,
    /// In the plain layout, a directory can also hold a value.
    directories: BTreeSet<String>,
    /// The keys, indexed by value node path.
    value_nodes: BTreeMap<String, Key>,
}

/// What one read of the known nodes found.
#[derive(Default)]
pub(crate) struct Reading {
    /// The nodes by path. If values were not requested, this has only the keys that are also directories.
    pub(crate) nodes: Nodes,
    value_nodes: BTreeSet<String>,
    /// How many children each existing directory has.
    pub(crate) directories: BTreeMap<String, Children>,
    /// The newest zxid of any node.
    pub(crate) newest: i64,
    /// The read is incomplete: it found a new directory, or a new value node whose value is wanted.
    pub(crate) unknown: bool,
}

impl Reading {
    fn add_directory(&mut self, layout: Layout, range: &KeyRange, directory: &str, value: Bytes, stat: Stat) {
        self.directories.insert(directory.to_owned(), Children { count: stat.num_children, zxid: stat.pzxid });
        self.newest = self.newest.max(stat.pzxid);
        if layout.is_plain(directory)
            && let Some(key) = layout.key(directory).filter(|key| range.contains(key.as_bytes()))
        {
            self.newest = self.newest.max(stat.mzxid);
            self.nodes.insert(directory.to_owned(), (key, value, stat));
        }
    }

    fn add_values(&mut self, value_nodes: impl IntoIterator<Item = (String, Key)>, found: impl Iterator<Item = Found>) {
        for ((value_node, key), result) in value_nodes.into_iter().zip(found) {
            if let Some((value, stat)) = result.data() {
                self.newest = self.newest.max(stat.mzxid);
                self.nodes.insert(value_node, (key, value, stat));
            }
        }
    }
}

impl Known {
    /// Returns whether the range should be read in parts. A lock's queue never is, because its sizes are sampled.
    pub(crate) fn is_large(&self) -> bool {
        let is_queue = self.directories.first().is_some_and(|root| root.contains("/_kvdb/lock/"));
        self.directories.len() + self.value_nodes.len() > LARGE && !is_queue
    }

    pub(crate) fn below(layout: Layout, root: &str) -> Self {
        Self { layout, directories: BTreeSet::from([root.to_owned()]), value_nodes: BTreeMap::new() }
    }

    /// Returns the value nodes of the first keys in the order of `scan`.
    fn first(&self, limit: usize, scan: &Scan) -> BTreeMap<String, Key> {
        let mut nodes: Vec<(&String, &Key)> = self.value_nodes.iter().collect();
        nodes.sort_unstable_by_key(|(_, key)| *key);
        let skipped = if scan.reverse { nodes.len().saturating_sub(limit) } else { 0 };
        nodes.into_iter().skip(skipped).take(limit).map(|(path, key)| (path.clone(), key.clone())).collect()
    }

    /// Adds the children of a directory. Returns whether any of them is new.
    fn take_up(&mut self, range: &KeyRange, directory: &str, children: &[String]) -> bool {
        let mut new = false;
        for name in children {
            let child = path::child(directory, name);
            if directory == "/" && path::is_system(&child) {
                continue;
            }
            if self.layout.is_plain(&child) {
                let is_key = self.layout.key(&child).is_some_and(|key| range.contains(key.as_bytes()));
                new |= (is_key || self.layout.may_hold(range, &child)) && self.directories.insert(child);
            } else if path::is_value_node(name) {
                if !self.value_nodes.contains_key(&child)
                    && let Some(key) = path::key(&child)
                    && range.contains(key.as_bytes())
                {
                    self.value_nodes.insert(child, key);
                    new = true;
                }
            } else if !self.directories.contains(&child) && self.layout.may_hold(range, &child) {
                self.directories.insert(child);
                new = true;
            }
        }
        new
    }
}

/// Returns the directory under which all keys of a range lie.
///
/// # Errors
/// `InvalidArgument` where the layout has no such directory.
pub(crate) fn root(layout: Layout, range: &KeyRange) -> Result<String> {
    layout.directory(common_prefix(range))
}

/// Finds all directories of a range, level by level.
pub(crate) async fn explore(client: &Client, range: &KeyRange, known: &mut Known) -> Result<()> {
    let mut frontier: Vec<String> = known.directories.iter().cloned().collect();
    while !frontier.is_empty() {
        let reads: Vec<NodeRead> = frontier.iter().cloned().map(NodeRead::Children).collect();
        let results = read_in_parts(client, &reads).await?;
        let before = known.directories.clone();
        for (directory, result) in frontier.iter().zip(results) {
            if let Found::Children(children) = result {
                known.take_up(range, directory, &children);
            }
        }
        frontier = known.directories.difference(&before).cloned().collect();
    }
    Ok(())
}

/// Rereads all known nodes. Also returns whether they fit in one request, which makes the read atomic.
pub(crate) async fn read(
    client: &Client,
    range: &KeyRange,
    known: &mut Known,
    values: bool,
) -> Result<(Reading, bool)> {
    let directories: Vec<String> = known.directories.iter().cloned().collect();
    let value_nodes: Vec<(String, Key)> = match values {
        true => known.value_nodes.iter().map(|(value_node, key)| (value_node.clone(), key.clone())).collect(),
        false => Vec::new(),
    };
    let mut reads: Vec<NodeRead> = Vec::with_capacity(2 * directories.len() + value_nodes.len());
    for directory in &directories {
        reads.push(NodeRead::Data(directory.clone()));
        reads.push(NodeRead::Children(directory.clone()));
    }
    reads.extend(value_nodes.iter().map(|(value_node, _)| NodeRead::Data(value_node.clone())));
    let results = read_nodes(client, &reads).await?;
    let mut found = results.found.into_iter();
    let mut reading = Reading::default();
    for directory in &directories {
        let (data, children) = (found.next(), found.next());
        let (Some(Found::Data(value, stat)), Some(Found::Children(children))) = (data, children) else {
            known.directories.remove(directory);
            continue;
        };
        let directories_before = known.directories.len();
        let has_new_nodes = known.take_up(range, directory, &children);
        reading.unknown |= if values { has_new_nodes } else { known.directories.len() > directories_before };
        let listed = children.iter().filter(|name| path::is_value_node(name));
        reading.value_nodes.extend(listed.map(|name| path::child(directory, name)));
        reading.add_directory(known.layout, range, directory, value, stat);
    }
    reading.add_values(value_nodes, found);
    known.value_nodes.retain(|value_node, _| reading.value_nodes.contains(value_node));
    Ok((reading, results.at_once))
}

/// Reads the known nodes with their values, but not atomically, and without looking for new ones.
pub(crate) async fn read_known(client: &Client, range: &KeyRange, known: Known) -> Result<Reading> {
    let paths = known.directories.iter().chain(known.value_nodes.keys());
    let reads: Vec<NodeRead> = paths.cloned().map(NodeRead::Data).collect();
    let mut found = read_in_parts(client, &reads).await?.into_iter();
    let mut reading = Reading::default();
    for directory in &known.directories {
        if let Some((value, stat)) = found.next().and_then(Found::data) {
            reading.add_directory(known.layout, range, directory, value, stat);
        }
    }
    reading.add_values(known.value_nodes, found);
    Ok(reading)
}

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
        let (reading, at_once) = read(client, range, known, true).await?;
        if !at_once {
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

/// Returns the newest zxid at which a missing node could have been created or deleted: the `pzxid` of its nearest existing
/// ancestor.
pub(crate) async fn last_change_above(client: &Client, path: &str) -> Result<i64> {
    let mut directory = path;
    while directory != "/" {
        directory = path::parent(directory);
        let found = read_nodes(client, &[NodeRead::Data(directory.to_owned())]).await?.found.into_iter().next();
        if let Some((_, stat)) = found.and_then(Found::data) {
            return Ok(stat.pzxid);
        }
    }
    Ok(0)
}

impl Shared {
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
        let root = root(self.layout(), range)?;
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
            let (mut reading, at_once) = read(&client, range, &mut known, values).await?;
            if !reading.unknown && at_once {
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
            if !at_once {
                break;
            }
            explore(&client, range, &mut known).await?;
        }
        let (nodes, last) = watch::whole(self, range).await?;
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
