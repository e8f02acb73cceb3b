//! Cleans up in the background after drops, cancelled calls and outages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime;
use tokio::sync::{mpsc, watch};

use super::replaced::TtlLease;
use super::reservations::Reservations;
use crate::backend::Backoff;
use crate::engine::deadline::Deadline;
use crate::{Backend, Batch, ErrorKind, Key, LeaseId};

/// The time limit of one attempt.
const ATTEMPT: Duration = Duration::from_secs(10);

/// An idempotent job that is retried until the store is reachable.
#[derive(Debug)]
enum Job {
    Commit(Batch),
    Revoke(LeaseId),
    /// Attempted only once, because the lease has no keys and expires anyway.
    RevokeIfUnused(TtlLease),
    DeleteReservation(Key),
}

/// Sends jobs to the cleanup task. Sending never blocks or fails, even on a thread without a runtime. If the runtime
/// has shut down, lease expiry removes what is left.
#[derive(Debug)]
pub(crate) struct Cleanup {
    jobs: mpsc::UnboundedSender<(Job, watch::Receiver<()>)>,
    /// Each unfinished job holds one receiver.
    open: watch::Sender<()>,
}

impl Cleanup {
    /// Starts the task. It ends when `self` is dropped and every job is done or had its last attempt.
    pub(super) fn start(runtime: &runtime::Handle, backend: Arc<dyn Backend>, reservations: Arc<Reservations>) -> Self {
        let (jobs, queue) = mpsc::unbounded_channel();
        runtime.spawn(work(backend, reservations, queue));
        Self { jobs, open: watch::Sender::new(()) }
    }

    fn send(&self, job: Job) {
        // A failed send means that the runtime has ended.
        let _ = self.jobs.send((job, self.open.subscribe()));
    }

    /// Resolves when no job is left.
    pub(super) async fn done(&self) {
        self.open.closed().await;
    }

    /// Commits a batch; a conflict counts as done.
    pub(crate) fn commit(&self, batch: Batch) {
        self.send(Job::Commit(batch));
    }

    /// Deletes a waiter and its reservation, if it has one.
    pub(crate) fn delete_reservation(&self, waiter: Key) {
        self.send(Job::DeleteReservation(waiter));
    }

    /// Revokes a lease that a later write has replaced, unless it is still in use.
    pub(super) fn revoke_if_unused(&self, lease: TtlLease) {
        self.send(Job::RevokeIfUnused(lease));
    }

    /// Ends a lease and deletes its keys.
    pub(crate) fn revoke(&self, lease: LeaseId) {
        self.send(Job::Revoke(lease));
    }
}

async fn work(
    backend: Arc<dyn Backend>,
    reservations: Arc<Reservations>,
    mut queue: mpsc::UnboundedReceiver<(Job, watch::Receiver<()>)>,
) {
    let mut jobs = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = jobs.next() => {}
            job = queue.recv() => match job {
                Some(job) => jobs.push(until_done(Arc::clone(&backend), &reservations, job)),
                None => break,
            },
        }
    }
    // The handle is dropped and keeps no lease alive any more. If a job fails, its keys expire with their lease.
    let _ = tokio::time::timeout(ATTEMPT, jobs.collect::<()>()).await;
}

async fn until_done(backend: Arc<dyn Backend>, reservations: &Reservations, (job, _open): (Job, watch::Receiver<()>)) {
    let mut backoff = Backoff::new();
    loop {
        let mut deadline = Deadline::new(ATTEMPT);
        let result = match &job {
            Job::Commit(batch) => deadline.write(|| backend.commit(batch)).await.map(drop),
            Job::Revoke(lease) => deadline.write(|| reservations.revoke(&*backend, lease)).await,
            Job::RevokeIfUnused(lease) => {
                let _ = deadline.one(lease.revoke_if_unused(&*backend)).await;
                return;
            }
            Job::DeleteReservation(waiter) => deadline.write(|| reservations.delete(&*backend, waiter)).await,
        };
        let Err(error) = result else { return };
        match error.kind() {
            ErrorKind::Closed | ErrorKind::StoreGone | ErrorKind::LeaseNotFound => return,
            // The lease is no longer renewed, so it will expire. Other jobs must retry, because other locks can keep a
            // waiter's lease alive.
            ErrorKind::PermissionDenied if matches!(job, Job::Revoke(_)) => return,
            _ => {}
        }
        tracing::debug!(%error, ?job, "cleaning up failed; trying again");
        backoff.pause().await;
    }
}
