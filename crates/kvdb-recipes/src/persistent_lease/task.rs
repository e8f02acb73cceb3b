//! The task behind a persistent lease. It holds a lease, writes the key, and restores it after every change by others.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::{Follow, Keys, Remedy, with};
use kvdb_core::{
    CallOptions, DeleteOptions, Error, ErrorKind, GetOptions, Handle, KvPair, Kvdb, Lease, LeaseId, Precondition,
    PutOptions, Result, Target,
};
use tokio::time::Instant;

use super::observed::Observed;
use super::other_owner::{CHECK_INTERVAL, OtherOwner};
use super::state::{PersistentState, Status};
use super::{KeptKey, OnConflict};

/// How many recent leases to remember. A lease that we consider lost may survive in the store for up to one TTL.
const LEASES: usize = 4;

/// The task's state. If the task is aborted, dropping this revokes its leases in the background.
pub(super) struct Owner {
    kept: Arc<KeptKey>,
    /// Our recent leases, of which the last is in use. The key is ours if it is attached to any of them.
    leases: VecDeque<Held>,
    backoff: Backoff,
    /// An owner that held the key before us, tracked until we know whether it is alive.
    other: Option<OtherOwner>,
}

/// A lease that is revoked when this is dropped.
struct Held {
    kv: Handle,
    lease: Option<LeaseId>,
}

/// The next action.
enum Then {
    /// Waits until something changes.
    Wait,
    /// Checks the key again at this time.
    CheckAgain(Instant),
    /// The lease is gone: gets a new one.
    Restart,
}

impl Owner {
    pub(super) fn new(kept: Arc<KeptKey>) -> Self {
        Self { kept, leases: VecDeque::new(), backoff: Backoff::new(), other: None }
    }

    pub(super) async fn run(mut self) {
        let kept = Arc::clone(&self.kept);
        let mut closing = kept.closing.subscribe();
        let ended = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => None,
            () = kept.kv.engine().until_closed() => return,
            Err(error) = self.hold() => Some(error),
        };
        let left = match ended {
            None => self.give_up().await.err(),
            Some(error) => {
                let taken = *error.kind() == ErrorKind::AlreadyExists;
                kept.status.send_if_modified(|status| {
                    status.refused = Some(error);
                    taken && status.enter(PersistentState::Failed)
                });
                None
            }
        };
        kept.status.send_if_modified(|status| {
            status.left = left;
            status.enter(PersistentState::Closed)
        });
    }

    /// Keeps the key alive, replacing its lease whenever the lease is lost. Returns only on a fatal error.
    async fn hold(&mut self) -> Result<!> {
        let kept = Arc::clone(&self.kept);
        loop {
            let (lease, sent) = self.grant().await?;
            tokio::select! {
                biased;
                () = kept.kv.engine().keep_until_lost(&lease.id, lease.ttl, sent) => {}
                tended = self.tend(&lease.id) => tended?,
            }
            self.lose();
        }
    }

    /// Gets a new lease. Returns it with the time of the request.
    async fn grant(&mut self) -> Result<(Lease, Instant)> {
        loop {
            tokio::time::sleep_until(self.backoff.until()).await;
            let sent = Instant::now();
            match self.kept.kv.lease_grant(self.kept.options.ttl, CallOptions::default()).await {
                Ok(lease) => {
                    self.leases.push_back(Held { kv: self.kept.kv.clone(), lease: Some(lease.id.clone()) });
                    if self.leases.len() > LEASES {
                        self.leases.pop_front();
                    }
                    return Ok((lease, sent));
                }
                Err(error) => {
                    self.backoff.next_delay();
                    self.failed(error)?;
                }
            }
        }
    }

    /// Keeps the key set to the wanted value until the lease is gone.
    async fn tend(&mut self, lease: &LeaseId) -> Result<()> {
        let kept = Arc::clone(&self.kept);
        let mut follow = Follow::new(&kept.kv, Keys::Key(kept.key.clone()));
        let mut wanted = kept.wanted.subscribe();
        let mut observed = Observed::default();
        loop {
            if observed.reread_at.is_some_and(|at| at <= Instant::now()) {
                self.read(&mut observed).await?;
            }
            let check_at = match self.settle(&mut observed, lease).await? {
                Then::Restart => return Ok(()),
                Then::CheckAgain(at) => Some(at),
                Then::Wait => None,
            };
            let check_at = check_at.into_iter().chain(observed.reread_at).min();
            tokio::select! {
                biased;
                step = follow.next() => match step {
                    Ok(step) => observed.take(step),
                    // The watch restarts by itself.
                    Err(error) => self.failed(error)?,
                },
                // Its sender lives as long as this task.
                _ = wanted.changed() => {}
                Some(()) = OptionFuture::from(check_at.map(tokio::time::sleep_until)) => {}
            }
        }
    }

    /// Compares the key with its wanted state and writes it if needed.
    async fn settle(&mut self, observed: &mut Observed, lease: &LeaseId) -> Result<Then> {
        if !observed.is_whole {
            return Ok(Then::Wait);
        }
        let kept = Arc::clone(&self.kept);
        let wanted = kept.wanted.borrow().clone();
        let Status { number, state, .. } = *kept.status.borrow();
        let current = observed.pair.as_ref().is_some_and(|pair| pair.lease.as_ref() == Some(lease));
        if let Some(pair) = observed.pair.as_ref().filter(|pair| current && pair.value == wanted.value) {
            if state != PersistentState::Present || number != wanted.number {
                kept.status.send_modify(|status| status.put(pair.clone(), wanted.number));
            }
            return Ok(Then::Wait);
        }
        // If the key differs only because the user has just set a new value, it has not been lost.
        let healing = state != PersistentState::Pending && !(current && number != wanted.number);
        if healing {
            self.lose();
        }
        if let Some(pair) = observed.pair.as_ref().filter(|pair| !self.is_ours(pair)) {
            let then = match (kept.options.on_conflict, pair.lease.is_some()) {
                (OnConflict::Reassert, _) => None,
                (OnConflict::Yield, _) => Some(Then::Wait),
                (OnConflict::Fail, _) => return Err(taken(pair)),
                (OnConflict::Claim | OnConflict::TakeOver, leased) if self.was_put() => leased.then_some(Then::Wait),
                (OnConflict::TakeOver, _) => None,
                (OnConflict::Claim, true) => Some(Then::CheckAgain(self.check_owner(pair).await?)),
                (OnConflict::Claim, false) => return Err(taken(pair)),
            };
            if let Some(then) = then {
                kept.status.send_if_modified(|status| status.enter(PersistentState::Yielded));
                return Ok(then);
            }
        }
        if self.backoff.is_pausing() {
            return Ok(Then::CheckAgain(self.backoff.until()));
        }
        if healing {
            self.backoff.next_delay();
        }
        let when = match (kept.options.on_conflict, &observed.pair) {
            (OnConflict::Reassert, _) => Precondition::none(),
            (_, None) => Precondition::absent(),
            (_, Some(pair)) => with!(Precondition::none(), modified = Some(pair.modified_index)),
        };
        let options = with!(PutOptions::default(), when, lease = Some(lease.clone()));
        match kept.kv.put_opts(&kept.key, wanted.value, options).await {
            Ok(pair) => {
                observed.reply(Some(pair.clone()));
                kept.status.send_modify(|status| status.put(pair, wanted.number));
            }
            Err(error) if *error.kind() == ErrorKind::LeaseNotFound => {
                self.backoff.next_delay();
                return Ok(Then::Restart);
            }
            Err(error) => {
                self.backoff.next_after(&error);
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Modified | ErrorKind::NotFound) {
                    self.read(observed).await?;
                } else {
                    self.failed(error)?;
                }
            }
        }
        Ok(Then::CheckAgain(self.backoff.until()))
    }

    async fn read(&self, observed: &mut Observed) -> Result<()> {
        match self.kept.kv.get_opts(&self.kept.key, GetOptions::default()).await {
            Ok(found) => observed.reply(found),
            Err(error) => {
                observed.reread_later();
                self.failed(error)?;
            }
        }
        Ok(())
    }

    /// Checks an owner that may have crashed. Returns the time of the next check.
    ///
    /// # Errors
    /// `AlreadyExists` if it is alive.
    async fn check_owner(&mut self, pair: &KvPair) -> Result<Instant> {
        let kv = &self.kept.kv;
        match &mut self.other {
            Some(other) => {
                if other.is_alive(kv, pair).await {
                    return Err(taken(pair));
                }
            }
            None => self.other = Some(OtherOwner::meet(kv, pair, self.kept.options.ttl).await),
        }
        Ok(Instant::now() + CHECK_INTERVAL)
    }

    fn was_put(&self) -> bool {
        self.kept.status.borrow().pair.is_some()
    }

    fn is_ours(&self, pair: &KvPair) -> bool {
        pair.lease.is_some() && self.leases.iter().any(|held| held.lease == pair.lease)
    }

    /// Reports that the key is no longer ours.
    fn lose(&self) {
        self.kept
            .status
            .send_if_modified(|status| status.state == PersistentState::Present && status.enter(PersistentState::Lost));
    }

    /// Handles a failed attempt, and returns an error only if the handle is closed. Other non-transient errors are
    /// reported in the status but still retried, because permissions and limits may change.
    fn failed(&self, error: Error) -> Result<()> {
        if *error.kind() == ErrorKind::Closed {
            return Err(error);
        }
        tracing::debug!(%error, key = self.kept.key, "a persistent lease cannot hold its key; trying again");
        if !Remedy::Restart.ends(&error) {
            self.kept.status.send_modify(|status| status.refused = Some(error));
        }
        Ok(())
    }

    /// Deletes the key and ends the leases.
    async fn give_up(&mut self) -> Result<()> {
        let kept = &self.kept;
        if kept.options.on_conflict == OnConflict::Reassert && self.was_put() && !self.leases.is_empty() {
            // Delete the key before revoking the lease, because afterwards the key may belong to another owner.
            match kept.kv.delete_opts(Target::Key(&kept.key), DeleteOptions::default()).await {
                Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Closed) => return Err(error),
                _ => {}
            }
        }
        for held in &mut self.leases {
            let Some(lease) = &held.lease else { continue };
            match kept.kv.lease_revoke(lease, CallOptions::default()).await {
                Err(error) if !matches!(error.kind(), ErrorKind::LeaseNotFound | ErrorKind::Closed) => {
                    return Err(error);
                }
                _ => held.lease = None,
            }
        }
        Ok(())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        // Enter a final state even if the task was aborted, so that no caller waits forever.
        self.kept.status.send_if_modified(|status| status.enter(PersistentState::Closed));
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(lease) = self.lease.take() {
            self.kv.engine().revoke_later(lease);
        }
    }
}

fn taken(pair: &KvPair) -> Error {
    let revision = pair.modified_index;
    let why = match pair.lease {
        Some(_) => format!("another owner has had the key since revision {revision}"),
        None => format!("the key was written at revision {revision} and does not expire"),
    };
    Error::new(ErrorKind::AlreadyExists, why)
}
