//! A session, and the task that drives its connections.
//!
//! | state | requests | next state |
//! |---|---|---|
//! | `Connected` | are sent in the order of their calls | `Disconnected` if the connection breaks or stays silent |
//! | `Disconnected` | fail with `NotSent`, so none can reach a server after its caller has given up | `Connected` if a server resumes the session, and otherwise `Ended` |
//! | `Ended` | fail with `NotSent` | none |

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Connection, Endpoint, SharedError, backoff};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::codec::{Frame, Incoming, Writer};
use super::dial::{Dialed, Dialer};
use super::link::{self, Greeting, Hello};
use super::requests::{nothing, op};
use super::watches::{Event, Watches};
use crate::error::{Cause, disconnected};

/// The numbers that stand in place of a request's own.
const EVENT_XID: i32 = -1;
pub(super) const PING_XID: i32 = -2;
pub(super) const AUTH_XID: i32 = -4;

/// Of the requests that are answered within this time, only one is remembered for [`Session::heard_by`].
const ANSWER_SPACING: Duration = Duration::from_millis(50);
/// How many answers are remembered. They cover at least 6 s, and a third of the session's timeout.
const ANSWERS: u32 = 128;

/// The slowest upload that is not taken for silence, in bytes per second. Buffers in the kernel and in proxies hide an upload's
/// progress, and a server replies to nothing until the request is complete.
const SLOWEST_UPLOAD: f64 = 64_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionState {
    Connected,
    Disconnected,
    /// The session has expired or was closed.
    Ended,
}

/// An open session. Dropping it ends the session, which deletes its ephemeral znodes.
#[derive(derive_more::Debug)]
#[debug("Session({:#x}, {:?})", self.id, self.state())]
pub(crate) struct Session {
    pub(super) pipeline: Arc<Pipeline>,
    id: i64,
    timeout: Duration,
    /// Tells the task to end the session.
    _closing: oneshot::Sender<()>,
}

/// The requests in flight, which the session's users share with its task.
pub(super) struct Pipeline {
    dialer: Arc<Dialer>,
    /// Never locked across an await. `state` changes only while it is locked.
    pub(super) queue: Mutex<Queue>,
    state: watch::Sender<SessionState>,
    /// Wakes the task when the queue has bytes to send.
    has_output: Notify,
    pace: Pace,
}

/// The state of the current connection. Each new connection begins with a new queue.
#[derive(Default)]
pub(super) struct Queue {
    /// When the handshake was sent. It is `None` without a connection.
    greeted: Option<Instant>,
    /// The frames that the task hasn't taken yet, and how many of the last `waiting` they belong to.
    output: Vec<u8>,
    unsent: usize,
    waiting: VecDeque<Waiting>,
    last_xid: i32,
    /// How many `digest` identities the connection has.
    identities: usize,
    pub(super) watches: Watches,
    answers: VecDeque<Answer>,
    /// When the last bytes arrived.
    received: Option<Instant>,
    /// Whether the server has owed a reply for too long.
    is_silent: bool,
    /// Why the last attempt to reconnect has failed.
    failure: Option<SharedError>,
}

struct Waiting {
    xid: i32,
    sent: Instant,
    bytes: usize,
    reply: oneshot::Sender<Result<Frame, Cause>>,
}

/// When a request was sent, and when its reply arrived.
struct Answer {
    sent: Instant,
    answered: Instant,
}

/// The timers of a session. They leave time to find another server before the session expires.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// How long a server may owe a reply without sending anything.
    pub(super) silence: Duration,
    /// The limit on `silence` plus the time for an upload.
    longest_silence: Duration,
    /// How long the connection may be idle before a ping.
    ping: Duration,
    /// The shortest time between two remembered answers.
    spacing: Duration,
}

/// What a session is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Calls,
    /// Its holders need time for a keep-alive on another server, so it can't wait as long for an upload.
    Leases,
}

impl Pace {
    pub(super) fn new(dial_timeout: Duration, session_timeout: Duration) -> Self {
        let silence = dial_timeout.min(session_timeout / 5 * 2);
        let spacing = ANSWER_SPACING.max(session_timeout / (3 * ANSWERS));
        let ping = Session::ping_interval(dial_timeout, session_timeout);
        Self { silence, longest_silence: session_timeout / 5 * 2, ping, spacing }
    }

    /// Returns how long the server may be silent while its next request has this size.
    fn patience(self, bytes: usize) -> Duration {
        (self.silence + Duration::from_secs_f64(bytes as f64 / SLOWEST_UPLOAD)).min(self.longest_silence)
    }
}

/// The reply to a request that has been queued.
#[must_use = "the request is sent anyway; drop the reply explicitly to ignore it"]
pub(crate) struct Reply<T> {
    frame: oneshot::Receiver<Result<Frame, Cause>>,
    decode: fn(&Frame) -> Result<T, Cause>,
}

impl<T> Future for Reply<T> {
    type Output = Result<T, Cause>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let frame = ready!(Pin::new(&mut self.frame).poll(context)).unwrap_or(Err(Cause::ConnectionLoss));
        Poll::Ready(frame.and_then(|frame| (self.decode)(&frame)))
    }
}

impl Session {
    /// Opens a session on the first server that accepts it. The server may clamp `timeout`.
    ///
    /// # Errors
    /// Same as [`Dialer::dial`].
    pub(crate) async fn open(dialer: &Arc<Dialer>, timeout: Duration, purpose: Purpose) -> Result<Self> {
        let endpoints = dialer.endpoints();
        let dialed = dialer.dial(&endpoints, &Hello::new(timeout)).await?;
        let Greeting { id, timeout, .. } = dialed.link.greeting;
        let mut pace = Pace::new(dialer.timeout(), timeout);
        if matches!(purpose, Purpose::Calls) {
            pace.longest_silence = timeout / 3 * 2;
        }
        let pipeline = Arc::new(Pipeline {
            dialer: Arc::clone(dialer),
            queue: Mutex::default(),
            state: watch::Sender::new(SessionState::Disconnected),
            has_output: Notify::new(),
            pace,
        });
        pipeline.connect(&dialed);
        let (closing, closed) = oneshot::channel();
        tokio::spawn(Driver { pipeline: Arc::clone(&pipeline), endpoints, closed, zxid: 0 }.run(dialed));
        Ok(Self { pipeline, id, timeout, _closing: closing })
    }

    /// Returns how long a connection may be idle before a ping.
    pub(crate) fn ping_interval(dial_timeout: Duration, session_timeout: Duration) -> Duration {
        (dial_timeout / 2).min(session_timeout / 8)
    }

    pub(crate) const fn id(&self) -> i64 {
        self.id
    }

    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn state(&self) -> SessionState {
        *self.pipeline.state.borrow()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state() == SessionState::Ended
    }

    pub(crate) fn states(&self) -> watch::Receiver<SessionState> {
        self.pipeline.state.subscribe()
    }

    /// Waits until the session has reconnected or ended.
    ///
    /// # Errors
    /// Returns `Unavailable` after `dial_timeout`.
    pub(crate) async fn reconnected(&self) -> Result<()> {
        if self.state() != SessionState::Disconnected {
            return Ok(());
        }
        let dialer = &self.pipeline.dialer;
        let waiting = async {
            let mut states = self.states();
            let changed = states.wait_for(|state| *state != SessionState::Disconnected);
            if tokio::time::timeout(dialer.timeout(), changed).await.is_ok() {
                return Ok(());
            }
            let failure = self.pipeline.queue.lock().failure.as_ref().map(SharedError::error);
            let cause = dialer.lookups.unanswered(1, dialer.timeout() / 2).map(Error::from).or(failure);
            Err(disconnected(dialer.timeout(), cause.as_ref()))
        };
        // Boxed, because it is large and seldom needed.
        Box::pin(dialer.lookups.unless_late(waiting)).await
    }

    /// Returns when the newest request was sent that the server has answered by `time`, on the present connection. The handshake
    /// always counts, because it goes through the leader.
    pub(crate) fn heard_by(&self, time: Instant) -> Option<Instant> {
        let queue = self.pipeline.queue.lock();
        queue.answers.iter().rfind(|answer| answer.answered <= time).map(|answer| answer.sent).or(queue.greeted)
    }

    pub(super) fn request<T>(
        &self,
        op: i32,
        encode: impl FnOnce(&mut Writer<'_>),
        decode: fn(&Frame) -> Result<T, Cause>,
    ) -> Reply<T> {
        self.pipeline.push(&mut self.pipeline.queue.lock(), op, encode, decode)
    }
}

impl Queue {
    pub(super) const fn is_connected(&self) -> bool {
        self.greeted.is_some()
    }

    /// Hands a frame to the call or the watchers that it belongs to.
    fn receive(&mut self, frame: Frame, now: Instant, spacing: Duration) -> Result<(), Cause> {
        match frame.xid {
            EVENT_XID => {
                if let Some(event) = Event::parse(&frame)? {
                    self.watches.deliver(&event);
                }
                return Ok(());
            }
            // A login is answered at once, so its reply can overtake others.
            AUTH_XID => return nothing(&frame),
            _ => {}
        }
        let waiting = self.waiting.pop_front().filter(|waiting| waiting.xid == frame.xid).ok_or(Cause::Malformed)?;
        let outcome = nothing(&frame);
        if self.answers.back().is_none_or(|last| now >= last.answered + spacing) {
            if self.answers.len() == ANSWERS as usize {
                self.answers.pop_front();
            }
            self.answers.push_back(Answer { sent: waiting.sent, answered: now });
        }
        // The caller may have given up.
        let _ = waiting.reply.send(Ok(frame));
        match outcome {
            // This connection no longer serves the session.
            Err(Cause::SessionExpired | Cause::SessionMoved) => outcome,
            _ => Ok(()),
        }
    }
}

impl Pipeline {
    /// Queues a request. `queue` is this session's.
    pub(super) fn push<T>(
        &self,
        queue: &mut Queue,
        op: i32,
        encode: impl FnOnce(&mut Writer<'_>),
        decode: fn(&Frame) -> Result<T, Cause>,
    ) -> Reply<T> {
        let (reply, frame) = oneshot::channel();
        if !queue.is_connected() {
            let _ = reply.send(Err(Cause::NotSent));
            return Reply { frame, decode };
        }
        if queue.output.is_empty() {
            self.has_output.notify_one();
        }
        // After a change of the password, the request runs with the new identity too.
        queue.identities = link::write_identities(&mut queue.output, self.dialer.login.as_ref(), queue.identities);
        queue.last_xid = queue.last_xid.checked_add(1).unwrap_or(1);
        let xid = if op == op::PING { PING_XID } else { queue.last_xid };
        let start = queue.output.len();
        Writer::frame(&mut queue.output, |out| encode(out.int(xid).int(op)));
        queue.unsent += 1;
        queue.waiting.push_back(Waiting { xid, sent: Instant::now(), bytes: queue.output.len() - start, reply });
        Reply { frame, decode }
    }

    fn connect(&self, dialed: &Dialed) {
        let mut queue = self.queue.lock();
        *queue = Queue { greeted: Some(dialed.link.greeted), identities: dialed.link.identities, ..Queue::default() };
        self.state.send_replace(SessionState::Connected);
    }

    /// Fails the pending requests and ends the watches. Returns when the connection last received anything.
    fn disconnect(&self, state: SessionState) -> Option<Instant> {
        let mut queue = self.queue.lock();
        let old = std::mem::take(&mut *queue);
        self.state.send_replace(state);
        drop(queue);
        let loss = if old.is_silent { Cause::Silence } else { Cause::ConnectionLoss };
        for (later, waiting) in old.waiting.into_iter().rev().enumerate() {
            let _ = waiting.reply.send(Err(if later < old.unsent { Cause::NotSent } else { loss }));
        }
        old.received.or(old.greeted)
    }

    /// Sends the queued frames. Requests that are queued during a write share the next one.
    async fn send(&self, stream: &mut WriteHalf<Connection>) -> std::io::Result<!> {
        const KEPT_BYTES: usize = 64 << 10;
        let mut output = Vec::new();
        loop {
            self.has_output.notified().await;
            {
                let mut queue = self.queue.lock();
                std::mem::swap(&mut output, &mut queue.output);
                queue.unsent = 0;
            }
            stream.write_all(&output).await?;
            stream.flush().await?;
            output.clear();
            output.shrink_to(KEPT_BYTES);
        }
    }

    /// Delivers the replies and events, and raises `zxid` to the newest transaction that the server has shown.
    async fn receive(
        &self,
        stream: &mut ReadHalf<Connection>,
        mut incoming: Incoming,
        zxid: &mut i64,
    ) -> Result<!, Cause> {
        loop {
            incoming.fill(stream).await.map_err(|_| Cause::ConnectionLoss)?;
            let now = Instant::now();
            let mut queue = self.queue.lock();
            queue.received = Some(now);
            while let Some(bytes) = incoming.pop()? {
                let frame = Frame::parse(&bytes)?;
                if frame.xid != EVENT_XID {
                    *zxid = frame.zxid.max(*zxid);
                }
                queue.receive(frame, now, self.pace.spacing)?;
            }
        }
    }

    /// Pings an idle server, and returns once the server has been silent for too long. Only a server that owes a reply is silent,
    /// so a pause of this process doesn't break the connection.
    async fn until_silent(&self) {
        let mut due = Instant::now();
        loop {
            sleep_until(due).await;
            // What has arrived in the meantime is read first.
            tokio::task::yield_now().await;
            let now = Instant::now();
            let mut queue = self.queue.lock();
            let asked = queue.waiting.back().map(|newest| newest.sent);
            let asked = asked.or(queue.answers.back().map(|answer| answer.sent)).or(queue.greeted).unwrap_or(now);
            due = asked + self.pace.ping;
            if due <= now {
                drop(self.push(&mut queue, op::PING, |_| (), nothing));
                due = now + self.pace.ping;
            }
            if let Some(oldest) = queue.waiting.front() {
                let since = queue.received.map_or(oldest.sent, |received| received.max(oldest.sent));
                let end = since + self.pace.patience(oldest.bytes);
                if end <= now {
                    queue.is_silent = true;
                    return;
                }
                due = due.min(end);
            }
        }
    }
}

/// The task of a session.
struct Driver {
    pipeline: Arc<Pipeline>,
    endpoints: Vec<Endpoint>,
    closed: oneshot::Receiver<()>,
    /// The newest transaction that the session has seen. A server that lacks it refuses to resume the session.
    zxid: i64,
}

impl Drop for Driver {
    /// This also runs if the runtime shuts down.
    fn drop(&mut self) {
        self.pipeline.disconnect(SessionState::Ended);
    }
}

impl Driver {
    async fn run(mut self, mut dialed: Dialed) {
        loop {
            let Dialed { link, place } = dialed;
            let greeting = link.greeting.clone();
            if !self.serve(link).await {
                return;
            }
            let heard = self.pipeline.disconnect(SessionState::Disconnected).unwrap_or_else(Instant::now);
            self.pipeline.dialer.leave(&place);
            // By then the servers have ended the session, unless they have restarted.
            let expired = heard + greeting.timeout / 5 * 7;
            let hello = Hello::resume(greeting, self.zxid);
            let resuming = timeout_at(expired, resume(&self.pipeline, &self.endpoints, &hello));
            dialed = tokio::select! {
                biased;
                _ = &mut self.closed => return,
                resumed = resuming => match resumed {
                    Ok(Some(resumed)) => resumed,
                    Ok(None) | Err(_) => return,
                },
            };
            self.pipeline.connect(&dialed);
        }
    }

    /// Runs one connection. Returns whether the session may continue on another.
    async fn serve(&mut self, link: link::Link) -> bool {
        let pipeline = &self.pipeline;
        let (mut reading, mut writing) = tokio::io::split(link.stream);
        let mut is_closed = false;
        let closing = async {
            let _ = (&mut self.closed).await;
            is_closed = true;
            let reply = pipeline.push(&mut pipeline.queue.lock(), op::CLOSE_SESSION, |_| (), nothing);
            let _ = reply.await;
        };
        let has_expired = tokio::select! {
            biased;
            Err(cause) = pipeline.receive(&mut reading, link.incoming, &mut self.zxid) => cause == Cause::SessionExpired,
            () = closing => false,
            _ = pipeline.send(&mut writing) => false,
            () = pipeline.until_silent() => false,
        };
        !has_expired && !is_closed
    }
}

/// Dials until a server resumes the session. Returns `None` if it has expired.
async fn resume(pipeline: &Pipeline, endpoints: &[Endpoint], hello: &Hello) -> Option<Dialed> {
    let mut backoff = backoff();
    loop {
        match pipeline.dialer.dial(endpoints, hello).await {
            Ok(dialed) => return Some(dialed),
            Err(error) if error == ErrorKind::LeaseNotFound => return None,
            Err(error) => pipeline.queue.lock().failure = Some(SharedError::new(error)),
        }
        backoff.pause().await;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// A keep-alive on an ensemble needs an answer that is up to a quarter of the timeout old.
    #[test]
    fn a_busy_session_remembers_an_answer_for_a_quarter_of_its_timeout() {
        for timeout in [4, 16, 40, 3_600].map(Duration::from_secs) {
            let pace = Pace::new(Duration::from_secs(3), timeout);
            let mut queue = Queue::default();
            let mut now = Instant::now();
            for _ in 0..10_000 {
                now += timeout / 10_000;
                queue.waiting.push_back(Waiting { xid: 0, sent: now, bytes: 0, reply: oneshot::channel().0 });
                queue.receive(Frame::parse(&Bytes::from_static(&[0; 16])).unwrap(), now, pace.spacing).unwrap();
            }
            assert!(queue.answers.front().unwrap().answered + timeout / 4 <= now, "{timeout:?}");
        }
    }
}
