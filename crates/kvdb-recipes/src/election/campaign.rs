//! A candidate in an election. Its task acquires the election's lock, reports when it leads, and campaigns again after
//! a loss.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_core::Stream;
use kvdb_core::{
    Cancellation, Error, ErrorKind, Fence, Handle, Kvdb, LockGuard, LockOptions, Operation, Result, Revision,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of events in one round: `Candidate`, `Leader`, `Lost` and an error. The task starts the next
/// round only after all of them have been read.
const EVENTS_PER_ROUND: usize = 4;

/// A change in a candidate's state. See [`Campaign`] for an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ElectionEvent {
    /// The candidate is waiting to become the leader.
    Candidate,
    /// The candidate has become the leader.
    Leader {
        /// The leader's fencing token. Every later leader has a greater token.
        token: Revision,
    },
    /// The candidate has lost leadership without resigning. After you read this event, it waits to become the leader
    /// again.
    Lost,
}

/// A candidate in an [`Election`](super::Election), which reports its progress as a stream of [`ElectionEvent`]s.
///
/// Most applications use [`Election::run`](super::Election::run) instead. With a `Campaign`, you handle each event
/// yourself:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::time::{Duration, Instant};
/// use kvdb::recipes::{Election, ElectionEvent};
///
/// let mut campaign = Election::new(&kv, "scheduler").campaign("10.0.0.7:80").await?;
/// while let Some(event) = campaign.next().await.transpose()? {
///     match event {
///         ElectionEvent::Leader { token } => {
///             println!("leading with the token {token}");
///             break;
///         }
///         _ => println!("waiting"),
///     }
/// }
///
/// // Before a step that takes five seconds at most:
/// let has_time = campaign.valid_until().is_some_and(|end| Instant::now() + Duration::from_secs(5) < end);
/// if let Some(fence) = campaign.fence().filter(|_| has_time) {
///     kv.put("schedule", "now").fenced_by(fence).await?; // fails if another one leads
/// }
/// # Ok(()) }
/// ```
///
/// If the process is suspended, it may be slow to notice that it is no longer the leader, so use [`Campaign::fence`]
/// for every write that only the leader may make.
///
/// The campaign keeps running while the store is unreachable. It ends when you resign or drop it.
#[derive(derive_more::Debug)]
#[must_use = "the candidate resigns when this is dropped"]
#[debug("Campaign {{ leads: {:?}, .. }}", *leadership.leads.lock())]
pub struct Campaign {
    /// Aborting the task drops its pending lock call or its guard, either of which leaves the lock queue in the background.
    _task: AbortOnDropHandle<()>,
    kv: Handle,
    leadership: Arc<Leadership>,
    events: mpsc::Receiver<Result<ElectionEvent>>,
    /// The last event that was read is `Leader`.
    is_elected: bool,
    /// The last event that was read is `Lost`.
    has_lost: bool,
    /// Set to `true` to resign.
    resigned: watch::Sender<bool>,
    /// Its sender is dropped when the task ends.
    ended: watch::Receiver<()>,
}

/// The data that the task and the campaign share.
#[derive(Debug, Default)]
struct Leadership {
    leads: Mutex<Option<Arc<LockGuard>>>,
    /// A lock that has been lost, but still blocks the next leader while the app stops its work.
    lost: Mutex<Option<Arc<LockGuard>>>,
    /// The error, if any, from leaving the election after a resignation.
    left: Mutex<Option<Error>>,
}

impl Campaign {
    pub(super) fn start(kv: &Handle, name: &str, mut options: LockOptions) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_PER_ROUND);
        let (resigned, is_resigned) = watch::channel(false);
        let (running, ended) = watch::channel(());
        let leadership = Arc::new(Leadership::default());
        options.cancellation = Cancellation::by(is_resigned);
        let candidate = Candidate {
            leadership: Arc::clone(&leadership),
            kv: kv.clone(),
            name: name.to_owned(),
            options,
            events: sender,
        };
        let task = kv.engine().runtime().spawn(async move {
            candidate.run().await;
            drop(running);
        });
        Self {
            kv: kv.clone(),
            leadership,
            events,
            is_elected: false,
            has_lost: false,
            resigned,
            ended,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Waits for the next event, or returns `None` if the candidate has resigned.
    ///
    /// # Errors
    /// Fails only on errors that waiting cannot resolve, such as `Closed`. An error ends the campaign.
    ///
    /// # Cancel safety
    /// You can drop the future without losing an event.
    pub async fn next(&mut self) -> Option<Result<ElectionEvent>> {
        let kv = self.kv.clone();
        tokio::select! {
            biased;
            event = std::future::poll_fn(|context| self.poll(context)) => event,
            idle = kv.engine().until_idle(None) => Some(Err(idle.with_operation(Operation::Lock))),
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ElectionEvent>>> {
        if std::mem::take(&mut self.has_lost) {
            *self.leadership.lost.lock() = None;
        }
        let event = self.events.poll_recv(context);
        if let Poll::Ready(event) = &event {
            self.has_lost = matches!(event, Some(Ok(ElectionEvent::Lost)));
            self.is_elected = matches!(event, Some(Ok(ElectionEvent::Leader { .. })));
        }
        event
    }

    /// Waits until this candidate is the leader, and returns its fence.
    ///
    /// Any earlier events are skipped. If the candidate later loses leadership, [`Campaign::next`] reports the loss.
    /// The candidate doesn't campaign again until you have read that event.
    ///
    /// # Errors
    /// Returns `LockLost` if the candidate has resigned. Otherwise, it fails only on errors that waiting cannot
    /// resolve.
    ///
    /// # Cancel safety
    /// If you drop the future, the candidate stays in the election, and the next call returns the fence.
    pub async fn elected(&mut self) -> Result<Fence> {
        loop {
            // Return the fence even if the lease seems to have expired. If it really has, the next event is `Lost`. If
            // it is renewed late, no event follows, so waiting for one would hang.
            if let Some(lock) = self.leadership.leads.lock().as_ref().filter(|_| self.is_elected) {
                return Ok(lock.fence());
            }
            if self.next().await.transpose()?.is_none() {
                break;
            }
        }
        Err(Error::new(ErrorKind::LockLost, "the candidate has resigned").with_operation(Operation::Lock))
    }

    /// Returns whether this candidate is the leader, as far as this process knows.
    ///
    /// The answer can be out of date, because the clock stops while the machine is suspended.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leadership.leads.lock().as_ref().is_some_and(|lock| lock.is_held())
    }

    /// Returns the earliest time at which another candidate could take over, or `None` if this one isn't the leader.
    ///
    /// See [`LockGuard::valid_until`] for details.
    #[must_use]
    pub fn valid_until(&self) -> Option<Instant> {
        self.leadership.leads.lock().as_ref().and_then(|lock| lock.valid_until())
    }

    /// After leadership is lost, returns the time until which no other candidate can become the leader.
    ///
    /// The reservation ends early if you resign, drop the campaign, or ask for the next event after `Lost`. See
    /// [`LockGuard::reserved_until`] for details.
    #[must_use]
    pub fn reserved_until(&self) -> Option<Instant> {
        let leads = self.leadership.leads.lock().clone();
        leads.or_else(|| self.leadership.lost.lock().clone())?.reserved_until()
    }

    /// Returns this candidate's fence, or `None` if it isn't the leader.
    ///
    /// A write that uses the fence fails with `LockLost` if the candidate has since lost leadership.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        self.leadership.leads.lock().as_ref().filter(|lock| lock.is_held()).map(|lock| lock.fence())
    }

    /// Ends the campaign.
    ///
    /// Once this method returns, another candidate may become the leader. Resigning twice is not an error.
    ///
    /// # Errors
    /// Fails if the store is unreachable. In that case, the candidate's key is either deleted in the background when
    /// the store comes back, or expires with its lease.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the candidate resigns even if you drop the future.
    pub async fn resign(&self) -> Result<()> {
        self.resigned.send_replace(true);
        let mut ended = self.ended.clone();
        tokio::select! {
            biased;
            () = async { while ended.changed().await.is_ok() {} } => {}
            idle = self.kv.engine().until_idle(None) => return Err(idle.with_operation(Operation::Unlock)),
        }
        let lost = self.leadership.lost.lock().take();
        if let Some(lost) = lost {
            lost.release().await?;
        }
        self.leadership.left.lock().take().map_or(Ok(()), Err)
    }
}

impl Stream for Campaign {
    type Item = Result<ElectionEvent>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(context)
    }
}

/// The state of the campaign's background task.
struct Candidate {
    leadership: Arc<Leadership>,
    kv: Handle,
    name: String,
    options: LockOptions,
    events: mpsc::Sender<Result<ElectionEvent>>,
}

impl Candidate {
    async fn run(self) {
        let resigned = self.options.cancellation.clone();
        loop {
            // Wait until the app has read all events, so that the app cannot lead again without noticing the loss.
            let places = tokio::select! {
                biased;
                () = resigned.cancelled() => return,
                places = self.events.reserve_many(EVENTS_PER_ROUND) => places,
            };
            let Ok(mut places) = places else { return };
            let mut send = |event| {
                if let Some(place) = places.next() {
                    place.send(event);
                }
            };
            if let Err(closed) = self.kv.engine().ensure_open(Operation::Lock, &self.name) {
                return send(Err(closed));
            }
            send(Ok(ElectionEvent::Candidate));
            let lock = match self.kv.lock_opts(&self.name, self.options.clone()).await {
                Ok(lock) => Arc::new(lock),
                Err(error) if !resigned.is_cancelled() => return send(Err(error)),
                Err(error) => {
                    // A wait that ended because of the resignation, or whose lease had expired, is not an error.
                    let ended = matches!(error.kind(), ErrorKind::LockTimeout { .. } | ErrorKind::LockLost);
                    *self.leadership.left.lock() = (!ended).then_some(error);
                    return;
                }
            };
            *self.leadership.leads.lock() = Some(Arc::clone(&lock));
            send(Ok(ElectionEvent::Leader { token: lock.fencing_token() }));
            tokio::select! {
                biased;
                () = resigned.cancelled() => {
                    *self.leadership.leads.lock() = None;
                    *self.leadership.left.lock() = lock.release().await.err();
                    return;
                }
                _ = lock.lost() => {
                    *self.leadership.lost.lock() = lock.reserved_until().map(|_| Arc::clone(&lock));
                    *self.leadership.leads.lock() = None;
                    send(Ok(ElectionEvent::Lost));
                }
            }
        }
    }
}
