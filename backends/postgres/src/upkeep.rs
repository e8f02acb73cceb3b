//! A handle's background task. While there are watches, it listens for notifications, or polls behind a pooler. One client of
//! the store is also *on duty*: it ends expired leases and deletes history that can no longer be read.
//!
//! The client on duty periodically writes its id to the store, and another client takes over when those writes stop (see
//! `on_duty` in the SQL). This needs no session, so it also works behind a pooler.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{ErrorKind, Result, Revision};
use kvdb_net::{Call as Kind, backoff, within};
use tokio::time::{Instant, sleep};

use crate::call::{Call, Horizon, number};
use crate::client::Client;
use crate::error::{error, unexpected};
use crate::link::Link;
use crate::poll::poll;
use crate::signal::Notification;
use crate::{store, subscription};

/// How often the client on duty looks for expired leases.
const TICK: Duration = Duration::from_millis(250);
/// How often the other clients try to take over the duty. Jitter keeps them from all trying at the same time.
const ASK: Duration = Duration::from_millis(800);
/// How often the client on duty trims the history.
const HISTORY: Duration = Duration::from_secs(1);
/// The minimum time that a change stays in the history, so that an interrupted watch can resume. Running lists and watches
/// can also read compacted history for this long.
const GRACE: Duration = Duration::from_secs(60);
/// A larger jump between two observed revisions indicates a failover: a new primary continues at least a million revisions
/// higher.
pub(crate) const FAILOVER: u64 = 500_000;
/// How many leases one transaction may end, and how many revisions it may delete. Such a transaction blocks writers for a few
/// milliseconds.
const LEASES: i64 = 100;
const REVISIONS: i64 = 1_000;
/// How often to check for dead rows that vacuum cannot remove, and how many of them trigger a rewrite.
const SHRINK: Duration = Duration::from_secs(10);
const DEAD: i64 = 50_000;
/// How long a client without watches still listens to writes.
const UNWATCHED: Duration = Duration::from_secs(10);
/// How long a client with watches waits for a new connection before it reports an outage. It keeps connecting afterwards.
const UNREACHABLE: Duration = Duration::from_secs(2);
/// The time budget for one round of deleting history.
const SLICES: Duration = Duration::from_millis(100);

/// Starts the upkeep of a handle. It ends when the handle is closed.
pub(crate) fn start(client: &Arc<Client>) {
    let client = Arc::clone(client);
    tokio::spawn(async move {
        let (mut closed, mut backoff) = (client.gate.subscribe(), backoff());
        let mut upkeep = Upkeep { client: rand::random_range(0..1 << 16), ..Upkeep::default() };
        while !*closed.borrow() {
            let ended = tokio::select! {
                _ = closed.wait_for(|closed| *closed) => return,
                ended = upkeep.run(&client) => ended,
            };
            if ended.is_err_and(|error| *error.kind() == ErrorKind::Closed) {
                return;
            }
            upkeep.may_be_replaced = true;
            backoff.pause_until_closed(&mut closed).await;
        }
    });
}

#[derive(Debug, Default)]
struct Upkeep {
    /// This client's random id for `on_duty`.
    client: i64,
    on_duty: bool,
    /// Whether the store may have been replaced since the connections were opened, perhaps by a subscriber's copy.
    may_be_replaced: bool,
    asked: Option<Instant>,
    history: Option<Instant>,
    shrunk: Option<Instant>,
    newest: Aging,
    /// The oldest revision that can be read.
    oldest: Aging,
}

impl Upkeep {
    /// Works until its connection ends or is silent for too long.
    async fn run(&mut self, client: &Arc<Client>) -> Result<()> {
        client.tidy(None);
        while store::is_missing(client).await? {
            self.may_be_replaced = true;
            sleep(TICK).await;
            client.tidy(None);
        }
        // An idle watch makes no calls, so this is the only place that can report its outage.
        if client.signal.has_watches() {
            let (began, connected) = (Instant::now(), within(UNREACHABLE, client.link()).await);
            if connected.is_err() {
                client.gate.note(began, &connected);
            }
            connected?;
        }
        let link = client.link_for_writes().await?;
        tokio::select! {
            ended = self.work(client, &link) => ended,
            () = client.loses(&link) => Ok(()),
            never = keep_tidy(client, &link) => match never {},
        }
    }

    async fn work(&mut self, client: &Arc<Client>, link: &Arc<Link>) -> Result<()> {
        let failed = |source| error(Kind::Read, source);
        let tick = TICK.min(client.config.poll_interval);
        if self.may_be_replaced {
            subscription::detect(client, link).await?;
        }
        // When this client last had a watch, or `None` if it is not listening for notifications.
        let mut listening: Option<Instant> = None;
        while link.takes_calls() {
            let watches = client.signal.has_watches();
            // A pooler may deliver no notifications, and a subscription sends none.
            let may_listen = link.is_direct && !client.subscription.is_passive();
            if watches && !may_listen {
                poll(client).await?;
            } else if watches {
                if listening.replace(Instant::now()).is_none() {
                    link.listen(true).await.map_err(failed)?;
                    // Watches must read what was written while no notifications arrived.
                    client.signal.wake_all();
                }
            } else if listening.take_if(|last| last.elapsed() > UNWATCHED).is_some() {
                link.listen(false).await.map_err(failed)?;
            }
            tokio::select! {
                () = client.signal.registered(), if may_listen && listening.is_none() => continue,
                () = sleep(tick) => {}
            }
            if client.subscription.is_passive() {
                if is_due(&mut self.asked, ASK) && !subscription::detect(client, link).await? {
                    subscription::activate(client, link).await?;
                }
                continue;
            }
            let pause = if self.on_duty { TICK } else { ASK.mul_f64(rand::random_range(0.8..1.2)) };
            if is_due(&mut self.asked, pause) {
                let rows = link.call(Call::new("on_duty").number(self.client)).await.map_err(failed)?;
                self.on_duty = rows.first().and_then(|row| row.number) == Some(1);
                if self.on_duty {
                    expire(link).await?;
                }
            }
            if self.on_duty && is_due(&mut self.history, HISTORY) {
                self.trim(client).await?;
            }
            if self.on_duty && client.config.rewrite_tables && is_due(&mut self.shrunk, SHRINK) {
                let function = if client.store.level() < 2 { "shrink" } else { "kvdb_rewrite" };
                // This fails if another client reads the table for too long. The next attempt is soon enough.
                let _ = client.ask(Call::new(function).number(DEAD)).await;
            }
        }
        Ok(())
    }

    /// Moves the start of the history, and deletes what is before it.
    async fn trim(&mut self, client: &Arc<Client>) -> Result<()> {
        if let Some(trim) = trim_on_server(client, false) {
            return client.ask(trim).await.map(drop);
        }
        let mut now = horizon(client).await?;
        let kept = u64::from(client.config.history_revisions);
        let old = self.newest.see(now.newest, Instant::now());
        let oldest = old.min(Revision::new(now.newest.get().saturating_sub(kept)));
        if kept > 0 && oldest.get() > now.oldest.get() + kept / 10 {
            client.ask(Call::new("compact").number(number(oldest)).flag(true)).await?;
            now = horizon(client).await?;
        }
        let goal = self.oldest.see(now.oldest, Instant::now());
        let start = Instant::now();
        while now.pruned < goal && start.elapsed() < SLICES {
            let slice = Call::new("prune").number(number(goal)).number(REVISIONS);
            let reached = client.ask(slice).await?.first().and_then(|row| row.number).ok_or_else(unexpected)?;
            if reached <= number(now.pruned) {
                break;
            }
            now.pruned = Revision::new(reached.unsigned_abs());
        }
        Ok(())
    }
}

/// Returns the call that deletes old history, or `None` at level 1, where the client has to track the age of revisions. If
/// `passing` is set, the server leaves the work to the client on duty, if there is one.
pub(crate) fn trim_on_server(client: &Client, passing: bool) -> Option<Call> {
    let kept = client.config.own_history();
    (client.store.level() >= 2).then(|| Call::new("kvdb_trim").number(kept).flag(passing))
}

/// Tracks what an increasing revision was a minute ago.
#[derive(Debug, Default)]
struct Aging {
    seen: VecDeque<(Instant, Revision)>,
    old: Revision,
}

impl Aging {
    /// Records the current revision. Returns the revision from [`GRACE`] ago, or zero if that is not known yet.
    fn see(&mut self, revision: Revision, now: Instant) -> Revision {
        let last = self.seen.back().map_or(self.old, |(_, last)| *last);
        if revision.get().saturating_sub(last.get()) > FAILOVER {
            // The revisions that a failover skips contain no changes, so they must not count as history.
            *self = Self::default();
        }
        if self.seen.back().is_none_or(|(_, last)| *last < revision) {
            self.seen.push_back((now, revision));
        }
        while let Some((since, old)) = self.seen.front()
            && now.duration_since(*since) >= GRACE
        {
            self.old = *old;
            self.seen.pop_front();
        }
        self.old
    }
}

/// Closes other connections when they are dead or no longer needed.
async fn keep_tidy(client: &Client, link: &Arc<Link>) -> std::convert::Infallible {
    loop {
        sleep(TICK).await;
        client.tidy(Some(link));
    }
}

/// Returns whether a regular task is due, and then counts it as done.
fn is_due(last: &mut Option<Instant>, every: Duration) -> bool {
    let due = last.is_none_or(|last| last.elapsed() >= every);
    if due {
        *last = Some(Instant::now());
    }
    due
}

pub(crate) async fn horizon(client: &Arc<Client>) -> Result<Horizon> {
    let rows = client.ask(Call::new("read_horizon")).await?;
    rows.first().ok_or_else(unexpected)?.horizon()
}

/// Deletes the keys of all leases that have expired.
pub(crate) async fn expire(link: &Link) -> Result<()> {
    let failed = |source| error(Kind::Read, source);
    loop {
        let rows = link.call(Call::new("expire_leases").number(LEASES)).await.map_err(failed)?;
        let ended = rows.first().and_then(|row| row.number).ok_or_else(unexpected)?;
        // This also publishes the writes of clients that died before they could do it.
        link.call(Call::new("publish")).await.map_err(failed)?;
        if ended > 0 {
            link.notify(Notification::all().payload()).await.map_err(failed)?;
        }
        if ended < LEASES {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_old_after_a_minute() {
        let (mut aging, start) = (Aging::default(), Instant::now());
        let mut see = |seconds, revision: u64| aging.see(revision.into(), start + Duration::from_secs(seconds)).get();
        assert_eq!((see(0, 5), see(30, 9), see(59, 20)), (0, 0, 0));
        assert_eq!((see(60, 21), see(89, 22), see(90, 22)), (5, 5, 9));
        // Nothing is written for long.
        assert_eq!((see(149, 22), see(1_000, 22), see(1_001, 30)), (22, 22, 22));
        // A failover.
        assert_eq!((see(1_002, 2_000_000), see(1_062, 2_000_001)), (0, 2_000_000));
    }
}
