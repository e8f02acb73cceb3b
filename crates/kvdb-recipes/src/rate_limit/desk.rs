//! The task that reserves turns for all of a handle's callers, and hands them out when their time comes.
//!
//! It reserves a short batch, and the next one only when that is used up. So replicas take turns, and callers that give up
//! waste at most one batch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kvdb_core::for_recipes::sleep;
use kvdb_core::{ErrorKind, Handle, Result, Retry};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::ledger::Ledger;
use super::pace::{Demand, HORIZON, Pace};
use super::{RateLimit, Turn};

/// The turns of a batch lie within this time, or within this many round trips, so that the gap before the next batch is small.
const BATCH_SPAN: Duration = Duration::from_millis(100);
const ROUND_TRIPS_PER_BATCH: u32 = 20;

/// For how long a refusal may rest on an earlier reply. The next free time only moves back if somebody resets the limit.
const TRUST: Duration = Duration::from_secs(1);

/// The longest sleep, after which the wall clock is read again.
const LONGEST_SLEEP: Duration = Duration::from_mins(1);

/// How long the task outlives its last caller, after the next free time. Until then, it remembers the other replicas' clocks.
const LINGER: Duration = Duration::from_secs(10);
const LONGEST_LINGER: Duration = Duration::from_hours(1);

/// After this many lost writes in a row, the callers that don't wait are refused.
const MOST_CONFLICTS: u32 = 12;

/// What a caller asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wish {
    /// The most turns that it takes.
    pub(super) most: usize,
    /// How long before a turn it needs to get it.
    pub(super) notice: Duration,
    /// Whether it waits if no turn is available now.
    pub(super) is_patient: bool,
}

pub(super) enum Answer {
    Turns(Vec<Turn>),
    Refused(Duration),
}

struct Caller {
    /// Only callers hold the handle, so that the idle task doesn't keep the store open.
    kv: Handle,
    wish: Wish,
    answer: oneshot::Sender<Result<Answer>>,
}

struct Desk {
    pace: Pace,
    ledger: Ledger,
    callers: VecDeque<Caller>,
    reserved: VecDeque<Turn>,
    /// A slowly falling maximum of the writes' durations.
    round_trip: Duration,
    /// How far ahead to reserve. It is random, or the same replica would always be first when a distant turn comes into reach.
    horizon: Duration,
}

/// Passes a wish to the handle's desk for this limit, and opens one if necessary.
pub(super) fn submit(RateLimit { kv, key, pace }: &RateLimit, wish: Wish) -> oneshot::Receiver<Result<Answer>> {
    let open = || {
        let (door, arrivals) = mpsc::unbounded_channel();
        let door = Arc::new(door);
        let ledger = Ledger::new(key.clone(), *pace);
        let desk = Desk {
            pace: *pace,
            ledger,
            callers: VecDeque::new(),
            reserved: VecDeque::new(),
            round_trip: Duration::ZERO,
            horizon: HORIZON,
        };
        kv.engine().runtime().spawn(desk.run(arrivals, Arc::clone(&door)));
        door
    };
    let (answer, answered) = oneshot::channel();
    let _ = kv.engine().shared(format!("{pace:?} {key}"), open).send(Caller { kv: kv.clone(), wish, answer });
    answered
}

impl Desk {
    /// Serves callers until there have been none for a while. Until then, `_door` lets the handle find this desk.
    async fn run(mut self, mut arrivals: mpsc::UnboundedReceiver<Caller>, _door: Arc<mpsc::UnboundedSender<Caller>>) {
        loop {
            self.callers.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
            let pause = self.serve().await.unwrap_or_else(|error| {
                let error = if error.retry() == Retry::Ambiguous { error.with_retry(Retry::Safe) } else { error };
                self.callers.drain(..).for_each(|caller| drop(caller.answer.send(Err(error.duplicate()))));
                LINGER
            });
            if pause.is_zero() {
                continue;
            }
            let first = self.callers.front_mut().map(|caller| caller.answer.closed());
            tokio::select! {
                biased;
                caller = arrivals.recv() => self.callers.extend(caller),
                Some(()) = OptionFuture::from(first) => {}
                () = sleep(pause) => if self.callers.is_empty() { return },
            }
        }
    }

    /// Answers the callers that can be answered now, and returns how long the others have to wait.
    async fn serve(&mut self) -> Result<Duration> {
        let lead = self.lead();
        self.hand_out(lead);
        let Some(Caller { kv, wish, .. }) = self.callers.front() else { return Ok(self.linger()) };
        let kv = kv.clone();
        let notice = wish.notice;
        if self.reserved.is_empty() {
            let lead = self.reserve(&kv, notice).await?;
            self.hand_out(lead);
        }
        let wait = self.pace.first_turn(self.ledger.next).saturating_sub(self.ledger.now(&kv));
        for caller in std::mem::take(&mut self.callers) {
            if caller.wish.is_patient {
                self.callers.push_back(caller);
            } else {
                // A caller that comes back at once would find the turn still taken.
                let _ = caller.answer.send(Ok(Answer::Refused(wait.max(Duration::from_millis(1)))));
            }
        }
        let Some(Caller { wish, .. }) = self.callers.front() else { return Ok(self.linger()) };
        Ok(match self.reserved.front() {
            Some(turn) => turn.begins.saturating_duration_since(Instant::now() + wish.notice.max(self.lead())),
            None => wait.saturating_sub(self.horizon).min(LONGEST_SLEEP),
        })
    }

    fn linger(&self) -> Duration {
        (self.ledger.lead() + LINGER).min(LONGEST_LINGER)
    }

    /// Returns how far ahead a turn must lie, so that it is still valid when the write that reserves it has been answered.
    fn lead(&self) -> Duration {
        (self.round_trip * 2).saturating_sub(self.pace.grace() / 2)
    }

    /// Gives the first callers the turns that begin within their notice, or within `lead`.
    fn hand_out(&mut self, lead: Duration) {
        self.callers.retain(|caller| !caller.answer.is_closed());
        while self.reserved.pop_front_if(|turn| turn.is_late()).is_some() {}
        while let Some(Caller { wish, .. }) = self.callers.front() {
            let reach = Instant::now() + wish.notice.max(lead);
            let count = self.reserved.iter().take(wish.most).take_while(|turn| turn.begins <= reach).count();
            let Some(caller) = self.callers.pop_front_if(|_| count > 0) else { return };
            let _ = caller.answer.send(Ok(Answer::Turns(self.reserved.drain(..count).collect())));
        }
    }

    /// Reserves turns for the callers, if any are near enough. Returns the lead that it has allowed for.
    async fn reserve(&mut self, kv: &Handle, notice: Duration) -> Result<Duration> {
        let grace = self.pace.grace();
        let mut conflicts = 0_u32;
        while conflicts < MOST_CONFLICTS {
            let lead = self.lead();
            let began = Instant::now();
            let now = self.ledger.now(kv);
            let before = self.ledger.next;
            let mut next = before;
            let demand = self.demand(now, lead.max(notice.saturating_sub(grace / 2)));
            let turns = self.pace.reserve(&mut next, demand);
            if turns.is_empty() && !self.ledger.has_wrong_time {
                if demand.turns == 0 || self.ledger.seen.is_some_and(|seen| seen.elapsed() < TRUST) {
                    return Ok(lead);
                }
                self.ledger.read(kv).await?;
                continue;
            }
            let written = self.ledger.write(kv, now, next).await;
            let has_won =
                written.or_else(|error| if error == ErrorKind::Contention { Ok(false) } else { Err(error) })?;
            self.note_round_trip(began.elapsed(), has_won);
            self.horizon = kv.engine().random().within(HORIZON / 2..HORIZON);
            let turn = |time: &Duration| began + time.saturating_sub(now);
            if !has_won {
                conflicts += 1;
                // After a pause the ledger is outdated, so the attempt that can win is the one after the next.
                if conflicts > 2 && conflicts % 2 == 1 {
                    sleep(self.round_trip * kv.engine().random().within(0..conflicts)).await;
                }
            } else if turns.first().is_some_and(|first| turn(first) + grace / 2 < Instant::now()) {
                // The write was slow. Unless another replica has written since, the next one replaces these turns.
                self.ledger.next = before;
            } else {
                self.reserved.extend(turns.iter().map(turn).map(|begins| Turn { begins, ends: begins + grace }));
                return Ok(lead);
            }
        }
        Ok(self.lead())
    }

    /// Limits the effect of one slow write, because the estimate delays this handle's turns and all that follow them.
    fn note_round_trip(&mut self, time: Duration, has_won: bool) {
        // A lost write can be much faster, because it needs no disk.
        let least = (self.round_trip * 7 / 8).min(if has_won { time * 4 } else { HORIZON });
        let most = (self.round_trip * 4).clamp(BATCH_SPAN, HORIZON);
        self.round_trip = time.max(least).min(most);
    }

    fn demand(&self, now: Duration, lead: Duration) -> Demand {
        let wishes = self.callers.iter().filter(|caller| !caller.answer.is_closed()).map(|caller| caller.wish);
        Demand {
            earliest: now + lead,
            turns: wishes.clone().map(|wish| wish.most).sum(),
            patient: wishes.filter(|wish| wish.is_patient).map(|wish| wish.most).sum(),
            latest: now + self.horizon,
            span: BATCH_SPAN.max(self.round_trip * ROUND_TRIPS_PER_BATCH),
        }
    }
}
