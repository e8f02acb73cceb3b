//! Makes a dispatcher start each job at the time of a permit (contract 13.48).
//!
//! A dispatcher asks for permits once it has found a job, and then searches again. It gets them early, by the *notice* that it needs
//! for a search and a claim, and the claimed job waits for the rest. If the claim takes too long anyway, the dispatcher gives the job
//! back and asks for more notice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use kvdb_core::Result;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Queue;
use crate::rate_limit::{RateLimit, Turn};

const FIRST_NOTICE: Duration = Duration::from_millis(20);

/// On a store that needs longer for a claim, jobs start late rather than never.
const LONGEST_NOTICE: Duration = Duration::from_secs(5);

/// A queue's rate limit.
#[derive(Clone, Debug)]
pub(super) struct Throttle {
    limit: RateLimit,
    notice: Arc<Mutex<Duration>>,
}

impl Queue {
    /// Makes this worker take a permit from `limit` for each job that it starts.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// use kvdb::recipes::{Queue, RateLimit};
    ///
    /// let provider = RateLimit::new(&kv, "mail-provider", 100, Duration::from_mins(1));
    /// let mail = Queue::new(&kv, "mail").rate_limit(&provider);
    /// mail.put("welcome user 7").await?;
    /// mail.next().await?.finish().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A worker takes a permit only while a job is waiting, and chooses the job afterwards. Waiting therefore uses no attempt, and a
    /// job of a higher priority still goes first. Each retry takes another permit.
    ///
    /// Give every worker of the queue the same limit. Several queues, and code that calls [`RateLimit::acquire`], can share one.
    #[must_use]
    pub fn rate_limit(mut self, limit: &RateLimit) -> Self {
        self.throttle = Some(Throttle { limit: limit.clone(), notice: Arc::new(Mutex::new(FIRST_NOTICE)) });
        self
    }

    pub(super) fn check_rate_limit(&self) -> Result<()> {
        let Some(throttle) = &self.throttle else { return Ok(()) };
        throttle.limit.check()
    }
}

/// The permits of one dispatcher.
pub(super) struct Permits<'a> {
    throttle: &'a Throttle,
    pending: Option<BoxFuture<'a, Result<Vec<Turn>>>>,
    held: VecDeque<Turn>,
    /// When the held permits arrived, until the first of them is spent or late.
    received: Option<Instant>,
}

impl<'a> Permits<'a> {
    pub(super) const fn new(throttle: &'a Throttle) -> Self {
        Self { throttle, pending: None, held: VecDeque::new(), received: None }
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.throttle);
    }

    /// Returns for how many of `jobs` there is a permit. If there is none, begins a request.
    pub(super) fn hold_or_request(&mut self, jobs: usize) -> usize {
        self.drop_late_ones();
        if self.held.is_empty() {
            self.pending = Some(self.throttle.limit.turns(jobs, self.notice()).boxed());
        }
        self.held.len().min(jobs)
    }

    /// Waits for the reply to the request.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(super) async fn receive(&mut self) -> Result<()> {
        let reply = OptionFuture::from(self.pending.as_mut()).await;
        self.pending = None;
        let notice = self.notice();
        let turns = reply.transpose()?.into_iter().flatten();
        let extension = if notice < LONGEST_NOTICE { Duration::ZERO } else { 12 * LONGEST_NOTICE };
        // A turn that was reserved while all slots were busy can be too near for a claim.
        self.held.extend(turns.map(|turn| turn.extended(extension)).filter(|turn| turn.lasts(notice / 2)));
        self.received = Some(Instant::now());
        Ok(())
    }

    /// Returns the permit for a job that has just been claimed, unless the claim has taken too long.
    pub(super) fn spend(&mut self) -> Option<Turn> {
        self.adjust_notice();
        self.drop_late_ones();
        self.held.pop_front()
    }

    fn drop_late_ones(&mut self) {
        while self.held.pop_front_if(|turn| turn.is_late()).is_some() {
            self.adjust_notice();
        }
    }

    fn notice(&self) -> Duration {
        *self.throttle.notice.lock()
    }

    /// Moves the notice towards twice the time that the dispatcher has just needed.
    fn adjust_notice(&mut self) {
        let Some(received) = self.received.take() else { return };
        let mut notice = self.throttle.notice.lock();
        let most = (*notice * 4).clamp(FIRST_NOTICE, LONGEST_NOTICE);
        *notice = (received.elapsed() * 2).clamp(*notice * 7 / 8, most);
    }
}
