//! Blocking queries that many watches share.
//!
//! A shared query lists the names directly below a common prefix, without values. Its index is that of the last change anywhere
//! below the prefix, even if the token may read only some of the keys ([`ListKeys`][1]). When the index rises, a *search* lists
//! successively longer prefixes to find the watches that may be affected. Those watches wake up and read their own ranges.
//!
//! [1]: https://github.com/hashicorp/consul/blob/06d59c03b93ef362104ea5cd3477fc1c780f9ce0/agent/consul/kvs_endpoint.go

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb_core::{ErrorKind, Result};
use kvdb_net::backoff;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::connection::budget::SHARED_QUERIES;
use crate::state::Cluster;
use crate::state::waiters::{Query, Waiter, Waiters};
use crate::watch::names::Listed;

/// The maximum number of shared prefixes. One connection is reserved for a query whose prefix was just replaced.
const PREFIXES: usize = SHARED_QUERIES - 1;
/// The delay per list request, which limits the request rate while keys keep changing.
const PACE: Duration = Duration::from_millis(10);
/// The polling interval while replaced queries still occupy all connections.
const POLL: Duration = Duration::from_millis(100);
/// The maximum number of concurrent list requests in one search.
const PARALLEL: usize = 4;

impl Cluster {
    /// Waits until a range below `prefix` may have changed after the index `seen`. `empty` is whether the range was
    /// empty at that index.
    pub(crate) async fn until_changed(self: &Arc<Self>, prefix: &str, seen: u64, empty: bool) {
        let waiter = Arc::new(Waiter { prefix: prefix.to_owned(), empty, seen: seen.into(), woken: Notify::new() });
        let (_place, limit) = {
            let mut state = self.queries.state();
            state.numbers += 1;
            let id = (prefix.to_owned(), state.numbers);
            state.waiters.insert(id.clone(), Arc::clone(&waiter));
            let limit = if self.queries.denied.load(Relaxed) {
                pace(state.waiters.len()).max(Duration::from_secs(1))
            } else {
                self.cover(&mut state, prefix);
                Duration::MAX
            };
            (DropGuard::new(id, |id| drop(self.queries.state().waiters.remove(&id))), limit)
        };
        let _ = timeout(limit, waiter.woken.notified()).await;
    }

    /// Ensures that a query covers `prefix`. If there are too many queries, merges the two with the longest common prefix.
    fn cover(self: &Arc<Self>, state: &mut Waiters, prefix: &str) {
        // A task may have ended because the runtime that spawned it shut down.
        state.queries.retain(|_, query| !query.task.is_finished());
        if let Some((_, query)) = state.queries.iter().find(|(covered, _)| prefix.starts_with(*covered)) {
            return query.joined.notify_one();
        }
        state.queries.retain(|covered, _| !covered.starts_with(prefix));
        let joined = Arc::new(Notify::new());
        let task = tokio::spawn(Arc::clone(self).serve(prefix.to_owned(), Arc::clone(&joined)));
        state.queries.insert(prefix.to_owned(), Query { joined, task: AbortOnDropHandle::new(task) });
        if state.queries.len() > PREFIXES {
            let pairs = state.queries.keys().zip(state.queries.keys().skip(1));
            let longest = pairs.map(|(one, other)| common(one, other)).max_by_key(|common| common.len());
            let longest = longest.unwrap_or_default().to_owned();
            self.cover(state, &longest);
        }
    }

    /// Serves the waiters below a prefix until the handle is closed.
    async fn serve(self: Arc<Self>, prefix: String, joined: Arc<Notify>) {
        let (mut closed, mut backoff) = (self.gate.subscribe(), backoff());
        loop {
            let ended = tokio::select! {
                biased;
                _ = closed.wait_for(|closed| *closed) => return,
                ended = self.follow(&prefix, &joined) => ended,
            };
            let denied = ended.as_ref().is_err_and(|error| *error.kind() == ErrorKind::PermissionDenied);
            self.queries.denied.fetch_or(denied, Relaxed);
            // After a restore into a new cluster, the watches must not wait for an index of the old one.
            if !denied {
                let _ = timeout(Duration::from_secs(1), self.store_index(&prefix)).await;
            }
            // Each watch then discovers the error, or the restored state, through its own read.
            self.queries.wake_all(&prefix);
            if denied {
                return;
            }
            backoff.pause_until_closed(&mut closed).await;
            self.queries.end_if_unused(&prefix);
        }
    }

    /// Wakes the waiters whose ranges change. Returns when the store may have been restored, or a parent deleted.
    async fn follow(self: &Arc<Self>, prefix: &str, joined: &Notify) -> Result<()> {
        // Watches often start together. Wait briefly, in case this prefix is replaced before it occupies a connection.
        sleep(PACE).await;
        let mut last = self.listed(prefix).await?;
        loop {
            self.search(prefix, last).await?;
            sleep(PACE + self.time_for(last.bytes)).await;
            let mut query = pin!(self.next_shared(prefix, last));
            let mut emptied = pin!(self.until_emptied(prefix, || self.queries.has_keys(prefix)));
            let next = loop {
                tokio::select! {
                    biased;
                    next = &mut query => break next?,
                    () = &mut emptied => break None,
                    () = joined.notified() => self.search(prefix, last).await?,
                    () = sleep(self.wait()) => self.queries.end_if_unused(prefix),
                }
            };
            let Some(next) = next.filter(|next| next.index >= last.index) else { return Ok(()) };
            last = next;
            self.queries.end_if_unused(prefix);
        }
    }

    /// Like [`Cluster::next_listed`], but polls while no connection is free.
    async fn next_shared(self: &Arc<Self>, prefix: &str, last: Listed) -> Result<Option<Listed>> {
        let Ok(permit) = Arc::clone(&self.queries.permits).try_acquire_owned() else {
            sleep(POLL).await;
            return self.listed(prefix).await.map(Some);
        };
        self.next_listed(&Arc::new(permit), prefix, last).await
    }

    /// Wakes the waiters below `prefix` that may have missed a change up to `top.index`. `top` is the list of `prefix`.
    async fn search(&self, prefix: &str, top: Listed) -> Result<()> {
        let behind: Vec<_> = self
            .queries
            .state()
            .below(prefix)
            .filter(|waiter| waiter.seen.load(Relaxed) < top.index)
            .cloned()
            .collect();
        let mut open = narrow(prefix, top, behind.clone());
        let (mut lists, mut bytes) = (0, 0);
        while !open.is_empty() {
            let groups = open.split_off(open.len().saturating_sub(PARALLEL));
            let replies = try_join_all(groups.iter().map(|(prefix, _)| self.listed(prefix))).await?;
            for ((prefix, waiters), listed) in groups.into_iter().zip(replies) {
                (lists, bytes) = (lists + 1, bytes + listed.bytes);
                open.extend(narrow(&prefix, listed, waiters));
            }
        }
        for waiter in behind {
            waiter.seen.fetch_max(top.index, Relaxed);
        }
        sleep(pace(lists).min(Duration::from_secs(1)) + self.time_for(bytes)).await;
        Ok(())
    }
}

/// Wakes the waiters that the list of `prefix` shows to be affected. Returns the undecided waiters, grouped by the
/// longer prefix to list next. `waiters` must be sorted by prefix.
fn narrow(prefix: &str, listed: Listed, mut waiters: Vec<Arc<Waiter>>) -> Vec<(String, Vec<Arc<Waiter>>)> {
    waiters.retain(|waiter| {
        // An empty list's index proves nothing, because deleting a whole tree leaves only one tombstone, at its root.
        let changed = if listed.empty { !waiter.empty } else { listed.index > waiter.seen.load(Relaxed) };
        let decided = listed.empty || waiter.prefix == prefix;
        if changed && decided {
            waiter.wake();
        }
        changed && !decided
    });
    let next = |waiter: &Waiter| waiter.prefix.strip_prefix(prefix)?.chars().next();
    let group = |group: &[Arc<Waiter>]| {
        Some((common(&group.first()?.prefix, &group.last()?.prefix).to_owned(), group.to_vec()))
    };
    waiters.chunk_by(|one, other| next(one) == next(other)).filter_map(group).collect()
}

fn common<'a>(one: &'a str, other: &str) -> &'a str {
    let same = one.chars().zip(other.chars()).take_while(|(one, other)| one == other);
    one.get(..same.map(|(char, _)| char.len_utf8()).sum::<usize>()).unwrap_or_default()
}

fn pace(requests: usize) -> Duration {
    PACE.saturating_mul(requests.try_into().unwrap_or(u32::MAX))
}
