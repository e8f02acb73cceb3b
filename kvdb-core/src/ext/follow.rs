//! A watch that survives temporary failures. It delivers the current state first, and again after each interruption.

use futures_util::FutureExt as _;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::backend::{Backoff, Gate, sleep_outside};
use crate::types::Remedy;
use crate::{Error, ErrorKind, Event, Handle, Kvdb, OnGap, Result, Target, Watch, WatchOptions, WatchStart};

/// The watched keys.
#[derive(Clone, Debug)]
pub enum Keys {
    /// One key.
    Key(String),
    /// The keys below a directory.
    Tree(String),
    /// The keys that start with a string.
    TextPrefix(String),
}

impl Keys {
    /// Returns these keys as the target of a call.
    pub fn target(&self) -> Target<'_> {
        match self {
            Self::Key(key) => Target::Key(key),
            Self::Tree(prefix) => Target::Tree(prefix),
            Self::TextPrefix(text) => Target::TextPrefix(text),
        }
    }
}

/// Watches a key or a directory, and starts again after failures.
#[derive(Debug)]
pub struct Follow {
    kv: Handle,
    keys: Keys,
    watch: Option<Watch>,
    /// The watch is opened in a task, so that this continues if the `next` future is dropped. A stored future would block other
    /// watches on the same keys whenever it is not being polled.
    opening: Option<AbortOnDropHandle<Result<Watch>>>,
    /// The backoff between attempts.
    backoff: Backoff,
}

/// One item of [`Follow::next`].
#[derive(Debug)]
pub enum Step {
    /// A new watch began: earlier items are outdated. The current state follows, up to `Synced`, then every change.
    Begin,
    /// An event of the watch.
    Event(Event),
}

impl Follow {
    /// Prepares the watch, which the first call of [`Follow::next`] opens.
    pub fn new(kv: &Handle, keys: Keys) -> Self {
        Self { kv: kv.clone(), keys, watch: None, opening: None, backoff: Backoff::new() }
    }

    /// Returns the next item, retrying transient errors. After any other error, the next call starts a new watch.
    ///
    /// Cancel safe: if the future is dropped, neither an item nor progress is lost.
    pub async fn next(&mut self) -> Result<Step> {
        loop {
            let Some(watch) = &mut self.watch else {
                match self.open().await {
                    Ok(watch) => {
                        self.watch = Some(watch);
                        return Ok(Step::Begin);
                    }
                    Err(error) => self.breaks(error)?,
                }
                continue;
            };
            match watch.next().await {
                Some(Ok(event)) => return Ok(Step::Event(event)),
                Some(Err(error)) => self.breaks(error)?,
                // Only a wrapper's stream can end without an error. A store's stream never does.
                None => self.breaks(Error::new(ErrorKind::Unavailable, "the watch has ended"))?,
            }
        }
    }

    async fn open(&mut self) -> Result<Watch> {
        let engine = self.kv.engine();
        let opening = match &mut self.opening {
            Some(opening) => opening,
            None => {
                if self.backoff.is_pausing() {
                    pause_until(&self.kv, self.backoff.until()).await;
                }
                let mut open = Box::pin(open(self.kv.clone(), self.keys.clone()));
                // Poll once here, because an in-process store can reply even if its runtime is idle and would not run
                // the task.
                if let Some(opened) = unconstrained(open.as_mut()).now_or_never() {
                    return opened;
                }
                self.opening.insert(AbortOnDropHandle::new(engine.runtime().spawn(open)))
            }
        };
        let opened = opening.await;
        self.opening = None;
        opened.unwrap_or_else(|_| Err(Gate::closed_error()))
    }

    /// Schedules a restart of the watch after a backoff. Returns the error unless it is transient.
    fn breaks(&mut self, error: Error) -> Result<()> {
        self.watch = None;
        self.backoff.next_delay();
        if Remedy::Restart.ends(&error) { Ok(()) } else { Err(error) }
    }
}

/// Sleeps until `end`. This works even if the handle's runtime is idle or has ended, or the caller's runtime has no timers.
async fn pause_until(kv: &Handle, end: Instant) {
    let engine = kv.engine();
    let left = end.saturating_duration_since(Instant::now());
    let is_in_own_runtime =
        tokio::runtime::Handle::try_current().is_ok_and(|current| current.id() == engine.runtime().id());
    if !is_in_own_runtime || engine.within(async { sleep(left).map(Ok).await }).await.is_err() {
        sleep_outside(left).await;
    }
}

async fn open(kv: Handle, keys: Keys) -> Result<Watch> {
    // Fail on a gap so that the watch restarts, and the current state replaces the missing changes.
    let options = WatchOptions { start: WatchStart::Current, on_gap: Some(OnGap::Fail), ..WatchOptions::default() };
    kv.watch_opts(keys.target(), options).await
}
