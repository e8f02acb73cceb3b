//! Finds out whether a feed resumes in the history that it has followed. A cluster that is restored from a snapshot uses the
//! later revisions a second time, and does not tell its clients.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_client::proto::{PbRangeResponse, PbResponseHeader};
use kvdb_core::{Change, Error, ErrorKind, Key, KeyRange, Result, Revision};
use kvdb_net::locked;
use tokio::time::Instant;

use crate::client::Client;
use crate::convert::{mismatched, number, revision};
use crate::read::range;

/// What a feed knows of its history. A restore with the same members and token keeps the cluster's id, so that is not enough.
#[derive(Clone, Debug, Default)]
pub(super) struct Lineage {
    cluster: u64,
    /// The highest term of Raft. It starts again after a restore.
    term: u64,
    /// One key at the feed's position, with its revision and value if it exists.
    witness: Option<(Key, Option<(Revision, Bytes)>)>,
}

impl Lineage {
    /// Notes a reply. Returns `false` if it comes from another cluster. A proxy's own replies have the id 0.
    pub(super) fn accept(&mut self, header: Option<&PbResponseHeader>) -> bool {
        let Some(header) = header.filter(|header| header.cluster_id != 0) else { return true };
        let is_same = [0, header.cluster_id].contains(&self.cluster);
        if is_same {
            (self.cluster, self.term) = (header.cluster_id, self.term.max(header.raft_term));
        }
        is_same
    }

    /// Notes a read of one key at the feed's position.
    pub(super) fn note_read(&mut self, key: Vec<u8>, reply: PbRangeResponse) {
        self.witness = Some((Key::new(key), state(reply)));
    }

    pub(super) fn note_change(&mut self, change: &Change) {
        self.witness = Some(match change {
            Change::Put { entry, .. } => (entry.key.clone(), Some((entry.modified, entry.value.clone()))),
            Change::Delete { key, .. } => (key.clone(), None),
        });
    }

    /// Returns the store's present revision. `key` is any key of the feed.
    ///
    /// # Errors
    /// `FutureRevision` if the store's history up to `position` is not the one that the feed has followed.
    pub(super) async fn check(&mut self, client: &Client, key: &[u8], position: Revision) -> Result<Revision> {
        let header = range(client, key, GetOptions::new().with_count_only()).await?.header.ok_or_else(mismatched)?;
        let current = revision(header.revision);
        if current < position || (1..self.term).contains(&header.raft_term) || !self.accept(Some(&header)) {
            return Err(restored(current));
        }
        let Some((key, known)) = &self.witness else { return Ok(current) };
        match range(client, key.as_bytes(), GetOptions::new().with_revision(number(position))).await.map(state) {
            Ok(found) if found != *known => Err(restored(current)),
            Err(error) if !matches!(error.kind(), ErrorKind::Compacted { .. }) => Err(error),
            _ => Ok(current),
        }
    }
}

fn state(mut reply: PbRangeResponse) -> Option<(Revision, Bytes)> {
    reply.kvs.pop().map(|kv| (revision(kv.mod_revision), kv.value.into()))
}

pub(super) fn restored(current: Revision) -> Error {
    diverged(current, "etcd was restored from a snapshot, or replaced")
}

/// Returns the error of a feed whose position is no state of the store. The engine does not resume such a feed.
pub(super) fn diverged(current: Revision, why: &str) -> Error {
    let message = format!("{why}; start from the present state, or watch with on_gap(Resync)");
    Error::new(ErrorKind::FutureRevision { current }, message)
}

/// How long a lineage is kept at least. The feed of a watch that is dropped during an outage never resumes.
const KEPT: Duration = Duration::from_secs(24 * 3600);

/// The range and the position of a feed.
type Place = (KeyRange, Revision);

/// The lineages of a handle's broken feeds, until they resume.
#[derive(Debug, Default)]
pub(crate) struct Broken(Mutex<Lineages>);

type Lineages = HashMap<Place, Vec<(Instant, Lineage)>>;

impl Broken {
    pub(super) fn add(&self, place: Place, lineage: Lineage) {
        let mut all = locked(&self.0);
        if all.len() == all.capacity() {
            all.retain(|_, feeds| feeds.last().is_some_and(|(since, _)| since.elapsed() < KEPT));
        }
        all.entry(place).or_default().push((Instant::now(), lineage));
    }

    pub(super) fn find(&self, place: &Place) -> Option<Lineage> {
        locked(&self.0).get(place)?.last().map(|(_, lineage)| lineage.clone())
    }

    pub(super) fn remove(&self, place: &Place) {
        locked(&self.0).get_mut(place).and_then(Vec::pop);
    }
}
