//! Lets concurrent calls share a request.
//!
//! A *lane* carries one kind of call, such as a handle's gets. A call that has the lane to itself is sent by its caller. Otherwise it
//! is queued, and the lane's task sends the queued calls as a *group*. A call never joins a group that has been sent, so a grouped
//! read sees every write that finished before it began.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::poll;
use kvdb_core::backend::Gate;
use kvdb_core::{Error, Result, Retry};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, unconstrained, yield_now};
use tokio::time::{Instant, timeout_at};

use crate::{Call, SharedError};

/// While this many groups are unanswered, the next one keeps filling. With two, the client prepares one while the server runs the other.
const OPEN_GROUPS: usize = 2;

/// Sends the calls of a [`Lane`] to a store.
pub trait Courier: Send + Sync + 'static {
    /// What a caller asks for.
    type Request: Send + Sync + 'static;
    /// What a caller gets back.
    type Reply: Send + 'static;
    /// Whether the calls can change the store.
    const CALL: Call;
    /// Whether a request must run to its end, as on a connection where an unread reply blocks later ones. The lane's task then sends
    /// lone calls too, and `send_together` must return no call to its caller.
    const RUNS_TO_END: bool = false;

    /// Waits until a request can be sent, for example for a connection. Calls stay queued in the meantime, and can be cancelled.
    ///
    /// # Errors
    /// Every call of the next group fails with the error that this returns.
    fn ready(&self) -> impl Future<Output = Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Sends one call.
    fn send_alone(&self, request: &Self::Request) -> impl Future<Output = Result<Self::Reply>> + Send;

    /// Sends two or more calls, and returns their results in order. If a call's result is `None` or missing, its caller sends it alone,
    /// so the store must certainly not have applied it. Return writes in that way rather than wait for a connection or send them again,
    /// because some of their callers may give up in the meantime.
    ///
    /// # Errors
    /// Every call of the group fails with the error that this returns.
    fn send_together(&self, requests: &[Self::Request]) -> impl Future<Output = Result<Results<Self::Reply>>> + Send;
}

/// The results of a group. See [`Courier::send_together`].
pub type Results<T> = Vec<Option<Result<T>>>;

/// The limits of a lane's groups.
#[derive(Clone, Copy, Debug)]
pub struct Grouping {
    /// The maximum number of calls in a group.
    pub calls: usize,
    /// The maximum size of a group in bytes. A larger call is sent alone.
    pub bytes: usize,
    /// How long unanswered groups can hold back one that is not full. The server may be far away, or the next group may reach a healthier one.
    pub patience: Duration,
}

impl Grouping {
    /// Returns limits under which a call waits for earlier groups for about a millisecond at most.
    #[must_use]
    pub const fn prompt(calls: usize, bytes: usize) -> Self {
        Self { calls, bytes, patience: Duration::from_millis(1) }
    }
}

/// Sends concurrent calls in groups.
#[derive(derive_more::Debug)]
#[debug("Lane(..)")]
pub struct Lane<C: Courier> {
    courier: Arc<C>,
    queue: mpsc::UnboundedSender<Job<C>>,
    /// The number of calls that have begun and not ended.
    calls: AtomicUsize,
    overdue: Overdue,
}

/// When a write last ran out of time in a queue. The retry of such a write must not be sent, because no time is left for its reply.
#[derive(Debug, Default)]
pub(crate) struct Overdue(Mutex<Option<Instant>>);

impl Overdue {
    /// Fails if a write with this queue deadline may be such a retry.
    pub(crate) fn check(&self, deadline: Instant) -> Result<()> {
        if *self.0.lock() >= Some(deadline) { Err(Gate::not_sent()) } else { Ok(()) }
    }

    /// Returns the error of a write that has just run out of time.
    pub(crate) fn note(&self) -> Error {
        *self.0.lock() = Some(Instant::now());
        Gate::not_sent()
    }
}

/// A queued call.
struct Job<C: Courier> {
    request: C::Request,
    bytes: usize,
    /// Whether the lane had no other call when this one began.
    is_alone: bool,
    deadline: Option<Instant>,
    caller: oneshot::Sender<Delivery<C>>,
    /// Exists for a write that can time out in the queue. Either the lane sets it and sends the write, or the caller sets it and gives up.
    is_taken: Option<Arc<AtomicBool>>,
}

/// What the caller of a queued call receives.
enum Delivery<C: Courier> {
    Done(Result<C::Reply>),
    /// The group could not serve the call.
    Returned(C::Request),
}

impl<C: Courier> Lane<C> {
    /// Starts the lane's task, which ends when the lane is dropped. This function must be called in a Tokio runtime.
    pub fn start(courier: C, grouping: Grouping) -> Self {
        let courier = Arc::new(courier);
        let (queue, queued) = mpsc::unbounded_channel();
        tokio::spawn(dispatch(Arc::clone(&courier), grouping, queued));
        Self { courier, queue, calls: AtomicUsize::new(0), overdue: Overdue::default() }
    }

    /// Returns the courier that the lane was started with.
    pub fn courier(&self) -> &C {
        &self.courier
    }

    /// Sends a call that adds `bytes` to a group, and returns its reply.
    ///
    /// # Errors
    /// Fails if the courier fails, and with `Closed` if the lane's runtime has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped while the call is queued, the call is never sent. A group keeps running as long as it has a caller.
    pub async fn call(&self, mut request: C::Request, bytes: usize) -> Result<C::Reply> {
        let is_alone = self.calls.fetch_add(1, Relaxed) == 0;
        let _call = DropGuard::new(&self.calls, |calls| _ = calls.fetch_sub(1, Relaxed));
        let deadline = Gate::queue_deadline();
        if let Some(deadline) = deadline.filter(|_| C::CALL == Call::Write) {
            self.overdue.check(deadline)?;
        }
        if !is_alone || C::RUNS_TO_END {
            request = match self.in_group(request, bytes, is_alone, deadline).await? {
                Delivery::Done(result) => return result,
                Delivery::Returned(request) => request,
            };
        }
        // Boxed, so that a grouped call does not reserve memory for this future.
        Box::pin(self.courier.send_alone(&request)).await
    }

    /// Queues a call. A write that is still queued at its deadline is never sent (contract 10.3).
    async fn in_group(
        &self,
        request: C::Request,
        bytes: usize,
        is_alone: bool,
        deadline: Option<Instant>,
    ) -> Result<Delivery<C>> {
        // A read's timeout is always safe to retry. A write that begins after its deadline is a retry, and should meet its error again.
        let withdraw_at = deadline.filter(|deadline| C::CALL == Call::Write && Instant::now() < *deadline);
        let is_taken = withdraw_at.map(|_| Arc::new(AtomicBool::new(false)));
        let (caller, mut delivery) = oneshot::channel();
        let job = Job { request, bytes, is_alone, deadline, caller, is_taken: is_taken.clone() };
        self.queue.send(job).map_err(|_| Gate::closed_error())?;
        let delivered = match withdraw_at {
            Some(deadline) => match unconstrained(timeout_at(deadline, &mut delivery)).await {
                Ok(delivered) => delivered,
                Err(_) if take(is_taken.as_deref()) => return Err(self.overdue.note()),
                Err(_) => delivery.await,
            },
            None => delivery.await,
        };
        // Only the end of the runtime drops a call that still has its caller.
        delivered.map_err(|_| closed(C::CALL))
    }
}

/// Returns whether this side is the first to take a call.
fn take(is_taken: Option<&AtomicBool>) -> bool {
    is_taken.is_none_or(|is_taken| !is_taken.swap(true, Relaxed))
}

/// Returns the error of a call whose runtime has ended.
pub(crate) fn closed(call: Call) -> Error {
    match call {
        Call::Read => Gate::closed_error(),
        Call::Write => Gate::closed_error().with_retry(Retry::Ambiguous),
    }
}

/// Forms groups from the queued calls, and starts them in order.
async fn dispatch<C: Courier>(courier: Arc<C>, grouping: Grouping, mut queued: mpsc::UnboundedReceiver<Job<C>>) {
    let mut unanswered = JoinSet::new();
    let mut held_until = Instant::now();
    let mut group = Vec::new();
    let mut bytes = 0;
    // The call that did not fit into the last group.
    let mut left_over = None;
    loop {
        while unanswered.try_join_next().is_some() {}
        let mut may_grow = false;
        if left_over.is_none() {
            let Some(first) = queued.recv().await else { return unanswered.detach_all() };
            may_grow = !first.is_alone;
            left_over = Some(first);
            until_room(&mut unanswered, held_until).await;
        }
        let ready = courier.ready().await;
        // One reply wakes many callers, and their next calls should join this group.
        if may_grow {
            yield_now().await;
        }
        while let Some(job) = left_over.take().or_else(|| queued.try_recv().ok()) {
            if !group.is_empty() && (group.len() >= grouping.calls || bytes + job.bytes > grouping.bytes) {
                left_over = Some(job);
                break;
            }
            if !job.caller.is_closed() && take(job.is_taken.as_deref()) {
                bytes += job.bytes;
                group.push(job);
            }
        }
        bytes = 0;
        // An impatient caller must not cut the time of the others.
        let deadline = group.iter().filter_map(|job| job.deadline).max();
        let sending = send(Arc::clone(&courier), ready, std::mem::take(&mut group));
        let mut sending = Box::pin(Gate::with_queue_deadline(deadline, sending));
        // Tasks start in any order, so the first poll happens here.
        if poll!(&mut sending).is_pending() {
            unanswered.spawn(sending);
            held_until = Instant::now() + grouping.patience;
        }
    }
}

/// Waits until fewer than [`OPEN_GROUPS`] are unanswered. Those that are still running at `held_until` no longer count.
async fn until_room(unanswered: &mut JoinSet<()>, held_until: Instant) {
    while unanswered.len() >= OPEN_GROUPS {
        if timeout_at(held_until, unanswered.join_next()).await.is_err() {
            unanswered.detach_all();
        }
    }
}

/// Sends a group and delivers its results. Returns early if all its callers have given up, unless it must run to its end.
async fn send<C: Courier>(courier: Arc<C>, ready: Result<()>, group: Vec<Job<C>>) {
    let (requests, mut callers): (Vec<_>, Vec<_>) = group.into_iter().map(|job| (job.request, job.caller)).unzip();
    let sending = async {
        ready?;
        match requests.as_slice() {
            [] => Ok(Vec::new()),
            [request] => Ok(vec![Some(courier.send_alone(request).await)]),
            requests => courier.send_together(requests).await,
        }
    };
    let abandoned = async {
        for caller in &mut callers {
            caller.closed().await;
        }
    };
    let results = tokio::select! {
        biased;
        () = abandoned, if !C::RUNS_TO_END => return,
        results = sending => results,
    };
    let mut results = results.map(Vec::into_iter).map_err(SharedError::new);
    for (request, caller) in requests.into_iter().zip(callers) {
        let delivery = match &mut results {
            Ok(results) => results.next().flatten().map_or(Delivery::Returned(request), Delivery::Done),
            Err(error) => Delivery::Done(Err(error.error())),
        };
        let _ = caller.send(delivery);
    }
}
