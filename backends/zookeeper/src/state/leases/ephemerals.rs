//! Limits the total size of a session's ephemeral paths. The transaction that ends a session contains all of them. If it
//! exceeds `jute.maxbuffer`, the ensemble stops and cannot restart: <https://github.com/apache/zookeeper/pull/1716>.

use std::collections::HashSet;

use kvdb_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::connection::{Client, Sessions, read_reply};

/// The limit on path bytes per session: half of the default `jute.maxbuffer`.
const LIMIT: usize = 512 << 10;

/// Lock order: `writing`, then `paths`, which is never locked across an await.
#[derive(Default)]
pub(crate) struct Ephemerals {
    /// Read-locked by each write, and write-locked while the server is asked for the paths.
    writing: RwLock<()>,
    paths: Mutex<Paths>,
}

/// The paths that the session may own. Any client can delete them, so only the server knows which are left.
#[derive(Default)]
struct Paths {
    all: HashSet<String>,
    bytes: usize,
}

/// Returns a path's encoded size, including its length prefix.
fn size(path: &str) -> usize {
    path.len() + 4
}

impl Paths {
    /// Adds the paths and returns true if all of them fit. Otherwise adds none.
    fn add(&mut self, paths: &[String]) -> bool {
        let more: usize = paths.iter().filter(|path| !self.all.contains(*path)).map(|path| size(path)).sum();
        let fits = self.bytes + more <= LIMIT;
        if fits {
            self.bytes += more;
            self.all.extend(paths.iter().cloned());
        }
        fits
    }
}

impl Ephemerals {
    /// Reserves room for paths. The caller holds the guard until their write has ended.
    ///
    /// # Errors
    /// `TooLarge` if there is no room.
    pub(crate) async fn reserve(
        &self,
        sessions: &Sessions,
        client: &Client,
        paths: &[String],
    ) -> Result<RwLockReadGuard<'_, ()>> {
        let writing = self.writing.read().await;
        if self.paths.lock().add(paths) {
            return Ok(writing);
        }
        drop(writing);
        let alone = self.writing.write().await;
        if !self.paths.lock().add(paths) {
            self.recount(sessions, client).await?;
            if !self.paths.lock().add(paths) {
                let message = format!(
                    "the names of the leased keys in one ZooKeeper session may have {LIMIT} bytes, because the servers \
                     fail if they outgrow `jute.maxbuffer`; attach further keys to a new lease, or use shorter names"
                );
                return Err(Error::new(ErrorKind::TooLarge { limit: LIMIT }, message));
            }
        }
        Ok(alone.downgrade())
    }

    /// Returns whether more than half of `LIMIT` is used. The remainder is reserved for the session's existing leases.
    pub(crate) async fn is_crowded(&self, sessions: &Sessions, client: &Client) -> Result<bool> {
        let is_crowded = || self.paths.lock().bytes > LIMIT / 2;
        if is_crowded() {
            let _alone = self.writing.write().await;
            self.recount(sessions, client).await?;
        }
        Ok(is_crowded())
    }

    async fn recount(&self, sessions: &Sessions, client: &Client) -> Result<()> {
        let paths = list(sessions, client).await?;
        *self.paths.lock() =
            Paths { bytes: paths.iter().map(|path| size(path)).sum(), all: paths.into_iter().collect() };
        Ok(())
    }
}

/// Reads the paths of the ephemeral nodes that a client's session owns now.
pub(crate) async fn list(sessions: &Sessions, client: &Client) -> Result<Vec<String>> {
    read_reply(sessions.catch_up(client)).await?;
    read_reply(client.get_ephemerals()).await
}
