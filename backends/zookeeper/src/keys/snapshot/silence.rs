//! Detects that a server withholds a watch's events.
//!
//! ZooKeeper 3.8.4 and 3.9.2 began to drop the events of znodes that the watcher may not read, without an error
//! (CVE-2024-23944). So every few seconds, a watch compares some znodes with what its events imply. After a *surprise* it reads its
//! whole range again, which either fails with `PermissionDenied` or finds what was missed.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::{Key, Result, Revision};
use kvdb_net::Call;
use tokio::time::Instant;

use crate::connection::wire::{Event, EventKind, Session};
use crate::error::{Cause, explain};
use crate::keys::tree::Children;
use crate::znode::path;

/// The pause between two checks of a watch.
const PERIOD: Duration = Duration::from_secs(5);
/// If a session has many watches, each adds this much to the pause, which limits their requests.
const PERIOD_PER_WATCH: Duration = Duration::from_millis(20);
/// How many directories and keys one check covers, besides the root. The next check continues after them.
const DIRECTORIES: usize = 12;
const KEYS: usize = 4;

/// What a znode must look like if no event was withheld.
#[derive(Clone, Copy)]
enum Expected {
    Absent,
    Children(i32),
    UnchangedSince(Revision),
}

/// What a watch's events imply about its znodes.
pub(crate) struct Silence {
    due: Instant,
    /// How many `digest` identities the session had when the watch was registered.
    identities: usize,
    directories: BTreeMap<String, Children>,
    /// The znodes that had an event since the present check began, and their parents. It is `None` between checks.
    changed: Option<HashSet<String>>,
    last_directory: String,
    last_key: Option<Key>,
}

impl Silence {
    pub(crate) fn new(client: &Session, identities: usize) -> Self {
        Self {
            due: next_check(client),
            identities,
            directories: BTreeMap::new(),
            changed: None,
            last_directory: String::new(),
            last_key: None,
        }
    }

    pub(crate) const fn due(&self) -> Instant {
        self.due
    }

    /// Starts again from a read of the whole range.
    pub(crate) fn expect(&mut self, directories: BTreeMap<String, Children>) {
        self.directories = directories;
    }

    /// Applies an event. `holds_keys` tells whether a new znode is one of the range's directories.
    pub(crate) fn note(&mut self, event: &Event, holds_keys: impl Fn(&str) -> bool) {
        let parent = path::parent(&event.path);
        if let Some(changed) = &mut self.changed {
            changed.extend([event.path.clone(), parent.to_owned()]);
        }
        let step = match event.kind {
            EventKind::Changed => return,
            EventKind::Created => 1,
            EventKind::Deleted => -1,
        };
        let is_new = |children: &Children| event.zxid.is_none_or(|zxid| zxid > children.zxid);
        if let Some(children) = self.directories.get_mut(parent).filter(|children| is_new(children)) {
            children.count += step;
        }
        if !self.directories.get(&event.path).is_none_or(is_new) {
            return;
        }
        if event.kind == EventKind::Deleted {
            self.directories.remove(&event.path);
        } else if holds_keys(&event.path) {
            self.directories.insert(event.path.clone(), Children { count: 0, zxid: 0 });
        }
    }

    /// Returns the keys for the next check.
    pub(crate) fn next_keys<'a, T>(
        &mut self,
        known: &'a BTreeMap<Key, T>,
    ) -> impl Iterator<Item = (&'a Key, &'a T)> + use<'a, T> {
        let after = self.last_key.take().map_or(Unbounded, Excluded);
        let keys: Vec<_> = known.range((after, Unbounded)).take(KEYS).collect();
        self.last_key = keys.last().filter(|_| keys.len() == KEYS).map(|(key, _)| Key::clone(key));
        keys.into_iter()
    }

    /// Checks the znode of a single key. Returns the surprises.
    pub(crate) async fn check_key(
        &mut self,
        client: &Session,
        path: &str,
        modified: Option<Revision>,
    ) -> Result<Vec<String>> {
        self.check(client, vec![(path.to_owned(), modified.map_or(Expected::Absent, Expected::UnchangedSince))]).await
    }

    /// Checks the root, the next directories, and these value nodes. Returns the surprises.
    pub(crate) async fn check_tree(
        &mut self,
        client: &Session,
        root: &str,
        keys: Vec<(String, Revision)>,
    ) -> Result<Vec<String>> {
        let after = std::mem::take(&mut self.last_directory).max(root.to_owned());
        let directories = self.directories.range((Excluded(after), Unbounded)).take(DIRECTORIES);
        let mut sample: Vec<_> =
            directories.map(|(path, children)| (path.clone(), Expected::Children(children.count))).collect();
        if let Some((last, _)) = sample.last().filter(|_| sample.len() == DIRECTORIES) {
            self.last_directory.clone_from(last);
        }
        sample.push((
            root.to_owned(),
            self.directories.get(root).map_or(Expected::Absent, |children| Expected::Children(children.count)),
        ));
        sample.extend(keys.into_iter().map(|(path, modified)| (path, Expected::UnchangedSince(modified))));
        self.check(client, sample).await
    }

    async fn check(&mut self, client: &Session, sample: Vec<(String, Expected)>) -> Result<Vec<String>> {
        self.due = next_check(client);
        self.changed = Some(HashSet::new());
        let replies = join_all(sample.iter().map(|(path, _)| client.exists(path))).await;
        let mut surprises = Vec::new();
        for ((path, expected), reply) in sample.into_iter().zip(replies) {
            let is_met = match (reply, expected) {
                (Ok(None), Expected::Absent) => true,
                (Ok(Some(stat)), Expected::Children(children)) => stat.num_children == children,
                (Ok(Some(stat)), Expected::UnchangedSince(modified)) => stat.mzxid.cast_unsigned() <= modified.get(),
                (Ok(_) | Err(Cause::NoAuth), _) => false,
                (Err(cause), _) => return Err(explain(Call::Read, cause)),
            };
            if !is_met {
                surprises.push(path);
            }
        }
        Ok(surprises)
    }

    /// Ends a check, once the events that arrived during it have been noted. Those explain the surprises at their znodes.
    ///
    /// A new identity also counts, because events were withheld until the session had it.
    pub(crate) fn may_have_missed(&mut self, surprises: &[String], identities: usize) -> bool {
        let changed = self.changed.take().unwrap_or_default();
        identities != self.identities || surprises.iter().any(|path| !changed.contains(path))
    }
}

fn next_check(client: &Session) -> Instant {
    let watches = u32::try_from(client.watched_paths()).unwrap_or(u32::MAX);
    // The jitter spreads the checks of watches that were opened together.
    Instant::now() + PERIOD.max(PERIOD_PER_WATCH.saturating_mul(watches)).mul_f64(rand::random_range(0.8..1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_the_read_has_shown_is_not_counted_again() {
        let mut silence = Silence {
            due: Instant::now(),
            identities: 0,
            directories: BTreeMap::new(),
            changed: None,
            last_directory: String::new(),
            last_key: None,
        };
        let read = [("/d", Children { count: 2, zxid: 11 }), ("/d/e", Children { count: 1, zxid: 11 })];
        silence.expect(read.map(|(path, children)| (path.to_owned(), children)).into());
        for (path, zxid) in [("/d/e", 9), ("/d/e/k=", 11), ("/d/a=", 11), ("/d/b=", 12)] {
            let event = Event { kind: EventKind::Created, path: path.to_owned(), zxid: Some(zxid) };
            silence.note(&event, |path| !path.ends_with('='));
        }
        assert_eq!(Vec::from_iter(silence.directories.values().map(|children| children.count)), [3, 1]);
    }
}
