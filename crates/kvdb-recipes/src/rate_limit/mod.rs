//! A rate limit across replicas (contract 13.48).
//!
//! Each permit has a time, its *turn*. One key says when the next turn is, and a conditional write reserves turns by moving it.
//! [`pace`] computes the turns, [`ledger`] stores them, and [`desk`] reserves them for all tasks of a handle.

mod desk;
mod ledger;
mod pace;

use std::time::Duration;

use kvdb_core::for_recipes::sleep;
use kvdb_core::{Error, Handle, Kvdb as _, Operation, Result};
use tokio::time::Instant;

use self::desk::{Answer, Wish};
use self::pace::Pace;

/// The key cannot store a time that is much further ahead.
const LONGEST_LEAD: Duration = Duration::from_hours(100 * 365 * 24);

/// Limits how often something happens, across all replicas.
///
/// Use it for a provider's quota, or to protect an endpoint. Every replica creates the limit with the same name:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Permit, RateLimit};
///
/// let geocoder = RateLimit::new(&kv, "geocoder", 100, Duration::from_mins(1));
/// geocoder.acquire().await?; // waits for its turn
///
/// match geocoder.try_acquire().await? {
///     Permit::Granted => println!("calling the geocoder"),
///     Permit::RetryAfter(wait) => println!("429 Too Many Requests; retry in {wait:?}"),
/// }
/// # Ok(()) }
/// ```
///
/// Permits are evenly spaced, so no window of the period has more than the limit. To allow several at once, set a
/// [`burst`](Self::burst). To limit a queue's workers, use [`Queue::rate_limit`](crate::Queue::rate_limit).
///
/// The limit is stored in the key `rate/<name>`, which stays until you delete it. All tasks of a handle share their writes, even
/// if each creates its own `RateLimit`.
///
/// Replicas follow the clock that is furthest ahead. Each time such a clock overtakes the others by some time, the limit can be
/// exceeded by the permits of that time, or of 10 seconds and one burst if that is less. A wrong clock blocks nobody.
#[derive(Clone, Debug)]
#[doc(alias("throttle", "quota"))]
pub struct RateLimit {
    kv: Handle,
    key: String,
    pace: Pace,
}

/// The result of [`RateLimit::try_acquire`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the permit may have been refused"]
pub enum Permit {
    /// You have a permit. Use it now.
    Granted,
    /// No permit is available for at least this long.
    RetryAfter(Duration),
}

/// The time in which a permit can be used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    begins: Instant,
    ends: Instant,
}

impl Turn {
    pub(crate) fn is_late(&self) -> bool {
        !self.lasts(Duration::ZERO)
    }

    /// Returns whether the turn is still valid after this time.
    pub(crate) fn lasts(&self, time: Duration) -> bool {
        Instant::now() + time <= self.ends
    }

    pub(crate) fn extended(self, time: Duration) -> Self {
        Self { ends: self.ends + time, ..self }
    }

    /// Waits for the turn, and returns whether it is still valid. Late permits are discarded, because they would bunch up.
    pub(crate) async fn arrive(self) -> bool {
        if let Some(left) = self.begins.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            sleep(left).await;
        }
        !self.is_late()
    }
}

impl RateLimit {
    /// Creates a limit of `permits` per `period`, without contacting the store.
    #[must_use]
    pub fn new(kv: &Handle, name: &str, permits: u32, period: Duration) -> Self {
        let key = format!("rate/{}", kv.info().stored_name(name));
        Self { kv: kv.clone(), key, pace: Pace { permits, period, burst: 1 } }
    }

    /// Lets up to this many permits be granted at once after a quiet time. The default is 1.
    ///
    /// The average rate stays the same, but a window of the period can have `permits - 1` more than the limit.
    #[must_use]
    pub fn burst(mut self, permits: u32) -> Self {
        self.pace.burst = permits.max(1);
        self
    }

    /// Waits for a permit.
    ///
    /// A handle's tasks get their permits in the order of their calls, and replicas take turns. The wait has no limit, so wrap the
    /// call in `tokio::time::timeout` if you need one.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the number of permits or the period is zero, and `Serialization` if the limit's key holds
    /// something else. See also the [common errors](kvdb_core::Kvdb#errors), except that it never returns `Contention`. After any
    /// error, you have no permit and can call it again.
    ///
    /// # Cancel safety
    /// If you drop the future, its permit goes to the handle's next caller, or lapses.
    pub async fn acquire(&self) -> Result<()> {
        self.one(true).await.map(drop)
    }

    /// Takes a permit if one is available now, and otherwise returns how long to wait.
    ///
    /// Most refusals need no request. While other callers are waiting in [`acquire`](Self::acquire), they go first.
    ///
    /// # Errors
    /// Returns the same errors as [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<Permit> {
        self.one(false).await
    }

    async fn one(&self, is_patient: bool) -> Result<Permit> {
        let asking = async {
            loop {
                match self.ask(Wish { most: 1, notice: Duration::ZERO, is_patient }).await? {
                    Answer::Refused(wait) => return Ok(Permit::RetryAfter(wait)),
                    Answer::Turns(turns) => {
                        for turn in turns {
                            if turn.arrive().await {
                                return Ok(Permit::Granted);
                            }
                        }
                    }
                }
            }
        };
        self.kv.engine().within(asking).await
    }

    /// Waits for at least one and at most `most` turns, and returns them up to `notice` before they begin.
    pub(crate) async fn turns(&self, most: usize, notice: Duration) -> Result<Vec<Turn>> {
        Ok(match self.ask(Wish { most, notice, is_patient: true }).await? {
            Answer::Turns(turns) => turns,
            Answer::Refused(_) => Vec::new(),
        })
    }

    async fn ask(&self, wish: Wish) -> Result<Answer> {
        self.check()?;
        loop {
            self.kv.engine().ensure_open(Operation::Txn, &self.key)?;
            tokio::select! {
                biased;
                // There is no answer if the desk was just closing.
                answer = desk::submit(self, wish) => if let Ok(answer) = answer { return answer },
                () = self.kv.engine().until_closed() => {}
            }
        }
    }

    pub(crate) fn check(&self) -> Result<()> {
        let Pace { permits, period, .. } = self.pace;
        if permits == 0 || period.is_zero() || self.pace.longest_lead() > LONGEST_LEAD {
            let message = format!(
                "invalid rate of {permits} permits per {period:?}; both must be above zero, and a burst must take less than a century"
            );
            return Err(Error::invalid(message).with_key(self.key.as_str()));
        }
        Ok(())
    }
}
