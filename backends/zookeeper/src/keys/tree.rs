//! Discovers and reads the znodes of a range. ZooKeeper has no recursive read, so this goes level by level.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvdb_core::{Key, KeyRange, Result, Scan};

use crate::connection::Client;
use crate::connection::wire::{Found, NodeRead};
use crate::keys::multi_read::{read_in_parts, read_node, read_nodes};
use crate::znode::layout::Layout;
use crate::znode::{Stat, path};

/// How many children a directory has.
#[derive(Clone, Copy)]
pub(crate) struct Children {
    pub(crate) count: i32,
    /// The count includes every change up to this zxid, although its event may not have been applied yet.
    pub(crate) zxid: i64,
}

/// A range with more nodes than this is read in parts. An atomic read would first need a request for the size of each.
const LARGE: usize = 512;

/// Keys with their values, by path.
pub(crate) type Nodes = BTreeMap<String, (Key, Bytes, Stat)>;

/// The nodes discovered so far in a range.
pub(crate) struct Known {
    layout: Layout,
    /// In the plain layout, a directory can also hold a value.
    pub(crate) directories: BTreeSet<String>,
    /// The keys, indexed by value node path.
    pub(crate) value_nodes: BTreeMap<String, Key>,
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
    /// The nodes fitted in one request, which makes the read atomic.
    pub(crate) at_once: bool,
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
    pub(crate) fn first(&self, limit: usize, scan: &Scan) -> BTreeMap<String, Key> {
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

/// Rereads all known nodes, atomically if they fit in one request.
pub(crate) async fn read(client: &Client, range: &KeyRange, known: &mut Known, values: bool) -> Result<Reading> {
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
    let mut reading = Reading { at_once: results.at_once, ..Reading::default() };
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
    Ok(reading)
}

/// Reads the known nodes with their values, but not atomically, and without looking for new ones.
pub(crate) async fn read_known(client: &Client, range: &KeyRange, known: Known) -> Result<Reading> {
    let reads = NodeRead::values(known.directories.iter().chain(known.value_nodes.keys()));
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

/// Returns the newest zxid at which a missing node could have been created or deleted: the `pzxid` of its nearest existing
/// ancestor.
pub(crate) async fn last_change_above(client: &Client, path: &str) -> Result<i64> {
    for directory in path::ancestors(path) {
        if let Some((_, stat)) = read_node(client, directory).await? {
            return Ok(stat.pzxid);
        }
    }
    Ok(0)
}
