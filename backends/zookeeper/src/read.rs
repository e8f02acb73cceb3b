//! Reads of one key, and of many nodes in one request.

use bytes::Bytes;
use kvdb_core::{Consistency, Entry, Error, ErrorKind, Fetched, Key, LeaseId, Read, Result, Revision};
use kvdb_net::Call;
use zookeeper::{Client, Error as Cause, MultiReadResult, Stat};

use crate::backend::Shared;
use crate::client::reply;
use crate::config::REQUEST_BYTES;
use crate::error::{explain, mismatched};
use crate::layout::Layout;
use crate::{parents, path};

/// The bytes of one read in a multi-read besides its path.
const READ_BYTES: usize = 16;

/// The bytes of a multi-read request besides its reads.
const FRAME_BYTES: usize = 64;

/// One read of a multi-read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Look {
    Data(String),
    Children(String),
}

impl Look {
    fn path(&self) -> &str {
        match self {
            Self::Data(path) | Self::Children(path) => path,
        }
    }

    pub(crate) fn into_path(self) -> String {
        match self {
            Self::Data(path) | Self::Children(path) => path,
        }
    }
}

/// What one read of a multi-read found.
#[derive(Debug)]
pub(crate) enum Found {
    Data(Bytes, Stat),
    Children(Vec<String>),
    Absent,
}

impl Found {
    pub(crate) fn data(self) -> Option<(Bytes, Stat)> {
        match self {
            Self::Data(data, stat) => Some((data, stat)),
            _ => None,
        }
    }
}

/// The results of several reads.
pub(crate) struct Results {
    /// In the order of the reads.
    pub(crate) found: Vec<Found>,
    /// All reads fitted in one request, so they were one atomic step.
    pub(crate) at_once: bool,
}

/// How many of the reads, from the first on, fit in one request.
fn fitting(looks: &[Look]) -> usize {
    let mut bytes = FRAME_BYTES;
    let fits = |look: &&Look| {
        bytes += look.path().len() + READ_BYTES;
        bytes <= REQUEST_BYTES
    };
    looks.iter().take_while(fits).count()
}

/// Returns the state of a node with its last change as `mzxid`. For a node without data, a change of its children
/// counts too, because the children decide whether lists of the plain layout show it. Value nodes of the native layout
/// have no children.
fn last_change(data: &[u8], mut stat: Stat) -> Stat {
    if data.is_empty() {
        stat.mzxid = stat.mzxid.max(stat.pzxid);
    }
    stat
}

fn unreadable(look: Option<&Look>) -> Error {
    let path = look.map(Look::path).unwrap_or_default();
    Error::new(
        ErrorKind::PermissionDenied,
        format!("the user may not read the znode {path}; a list of a part without it works"),
    )
    .with_source(Cause::NoAuth)
}

/// Reads many nodes, in one step if they fit in one request.
pub(crate) async fn look(client: &Client, looks: &[Look]) -> Result<Results> {
    let mut requests = Vec::new();
    let mut rest = looks;
    loop {
        let mut reader = client.new_multi_reader();
        let (now, later) = rest.split_at(fitting(rest).max(1).min(rest.len()));
        for look in now {
            let added = match look {
                Look::Data(path) => reader.add_get_data(path),
                Look::Children(path) => reader.add_get_children(path),
            };
            added.map_err(|cause| explain(Call::Read, cause))?;
        }
        requests.push(reader.commit());
        rest = later;
        if rest.is_empty() {
            break;
        }
    }
    let at_once = requests.len() == 1;
    let mut found = Vec::with_capacity(looks.len());
    for request in requests {
        for result in reply(Call::Read, request).await? {
            found.push(match result {
                MultiReadResult::Data { data, stat } => {
                    let stat = last_change(&data, stat);
                    Found::Data(data.into(), stat)
                }
                MultiReadResult::Children { children } => Found::Children(children),
                MultiReadResult::Error { err: Cause::NoNode } => Found::Absent,
                MultiReadResult::Error { err: Cause::NoAuth } => return Err(unreadable(looks.get(found.len()))),
                MultiReadResult::Error { err } => return Err(explain(Call::Read, err)),
                _ => return Err(mismatched()),
            });
        }
    }
    if found.len() != looks.len() {
        return Err(mismatched());
    }
    Ok(Results { found, at_once })
}

impl Shared {
    /// Returns a zxid up to which a read that begins now shows every write.
    pub(crate) async fn begin_read(&self, client: &Client, consistency: Consistency, key: &[u8]) -> Result<i64> {
        let seen = self.sessions.seen();
        match consistency {
            // A stale read promises no revision.
            Consistency::Stale => Ok(1),
            Consistency::Strict => Ok(seen.max(self.pass_barrier(client, key).await?)),
            _ => Ok(seen),
        }
    }

    pub(crate) async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let value_node = self.layout().value(key.as_bytes())?;
        let client = self.sessions.client().await?;
        let shown = self.begin_read(&client, read.consistency, key.as_bytes()).await?;
        // Both are sent before either is awaited: one round trip.
        let caught_up = (read.consistency == Consistency::Linearizable).then(|| self.sessions.catch_up(&client));
        let data = client.get_data(&value_node);
        if let Some(caught_up) = caught_up {
            reply(Call::Read, caught_up).await?;
        }
        match data.await {
            Ok((value, stat)) => {
                let stat = last_change(&value, stat);
                self.sessions.note(stat.mzxid);
                let revision = Revision::new(shown.max(stat.mzxid).cast_unsigned());
                Ok(Fetched { entry: Some(self.entry(key.clone(), &value_node, value.into(), &stat)), revision })
            }
            Err(Cause::NoNode) => Ok(Fetched { entry: None, revision: Revision::new(shown.cast_unsigned()) }),
            Err(cause) => Err(explain(Call::Read, cause)),
        }
    }

    /// Returns several keys at one revision, or `None` if one request cannot hold them.
    pub(crate) async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let value_nodes =
            keys.iter().map(|key| self.layout().value(key.as_bytes())).collect::<Result<Vec<String>>>()?;
        let client = self.sessions.client().await?;
        let looks: Vec<Look> = value_nodes.iter().cloned().map(Look::Data).collect();
        if fitting(&looks) < looks.len() {
            return Ok(None);
        }
        let shown = self.sessions.seen();
        let results = self.sessions.fresh(&client, look(&client, &looks)).await?;
        let nodes = results.found.into_iter().map(Found::data).collect::<Vec<_>>();
        // All are read in one step, so the newest zxid among them is the revision of all.
        let newest = nodes.iter().flatten().map(|(_, stat)| stat.mzxid).fold(shown, i64::max);
        self.sessions.note(newest);
        let revision = Revision::new(newest.cast_unsigned());
        let fetched = keys.iter().zip(&value_nodes).zip(nodes).map(|((key, value_node), node)| {
            let entry = node.map(|(value, stat)| self.entry(key.clone(), value_node, value, &stat));
            Fetched { entry, revision }
        });
        Ok(Some(fetched.collect()))
    }

    /// Returns the entry of a value node.
    pub(crate) fn entry(&self, key: Key, value_node: &str, value: Bytes, stat: &Stat) -> Entry {
        let owner = stat.ephemeral_owner;
        Entry {
            key,
            value,
            created: Revision::new(stat.czxid.cast_unsigned()),
            modified: Revision::new(stat.mzxid.cast_unsigned()),
            version: Some(u64::from(stat.version.cast_unsigned()) + 1),
            // A lease of another handle is known only by its session.
            lease: (owner != 0).then(|| LeaseId::Number(self.leases.name(value_node, owner).unwrap_or(owner))),
            ttl: None,
        }
    }

    /// Writes the barrier node. A read that follows is not older than this write, even if the leader was replaced.
    /// Returns the zxid of the write. In the plain layout a refused write is enough, because the servers agree on a
    /// refusal as they do on a write; then it returns the last known zxid. So no node is left in a tree that belongs to
    /// others.
    pub(crate) async fn pass_barrier(&self, client: &Client, key: &[u8]) -> Result<i64> {
        let barrier = path::barrier(key);
        loop {
            match client.set_data(&barrier, b"", None).await {
                Ok(stat) => {
                    self.sessions.note(stat.mzxid);
                    return Ok(stat.mzxid);
                }
                Err(Cause::NoNode | Cause::NoAuth) if self.layout() == Layout::Plain => {
                    return Ok(self.sessions.seen());
                }
                Err(Cause::NoNode) => parents::create(client, &[], &[&barrier], &self.sessions.settings).await?,
                // The barrier holds no data, so this write is safe to repeat.
                Err(cause) => return Err(explain(Call::Read, cause)),
            }
        }
    }
}
