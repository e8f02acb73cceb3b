//! A handle's background task. While there are watches, it listens for notifications, or polls behind a pooler. One client of
//! the store is also *on duty*: it ends expired leases and deletes history that can no longer be read.
//!
//! The client on duty periodically writes its id to the store, and another client takes over when those writes stop (see
//! `on_duty` in the SQL). This needs no session, so it also works behind a pooler.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{ErrorKind, Result};
use kvdb_net::{Call as Kind, backoff, within};
use tokio::time::{Instant, sleep};

use crate::call::{Call, Horizon};
use crate::connection::client::is_missing;
use crate::connection::expiry::expire;
use crate::connection::link::Link;
use crate::connection::state::Client;
use crate::connection::store;
use crate::connection::subscription;
use crate::error::{error, unexpected};
use crate::watch::poll::poll;

/// How often the client on duty looks for expired leases.
const TICK: Duration = Duration::from_millis(250);
/// How often the other clients try to take over the duty. Jitter keeps them from all trying at the same time.
const ASK: Duration = Duration::from_millis(800);
/// How often the client on duty trims the history.
const HISTORY: Duration = Duration::from_secs(1);
/// How often to check for dead rows that vacuum cannot remove, and how many of them trigger a rewrite.
const SHRINK: Duration = Duration::from_secs(10);
const DEAD: i64 = 50_000;
/// How long a client without watches still listens to writes.
const UNWATCHED: Duration = Duration::from_secs(10);
/// How long a client with watches waits for a new connection before it reports an outage. It keeps connecting afterwards.
const UNREACHABLE: Duration = Duration::from_secs(2);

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
}

impl Upkeep {
    /// Works until its connection ends or is silent for too long.
    async fn run(&mut self, client: &Arc<Client>) -> Result<()> {
        client.tidy(None);
        while is_missing(client).await? {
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
                    store::activate(client, link).await?;
                }
                continue;
            }
            // Level 1 lacks the function that trims history, so leave the duty to a client that can trim without it.
            if client.store.is_read_only() {
                self.on_duty = false;
                if is_due(&mut self.asked, ASK) {
                    expire(link).await?;
                    store::refresh_level(client, link).await?;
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
                trim(client, link).await?;
            }
            if self.on_duty && client.config.rewrite_tables && is_due(&mut self.shrunk, SHRINK) {
                // This fails if another client reads the table for too long. The next attempt is soon enough.
                let _ = client.ask(Call::new("kvdb_rewrite").number(DEAD)).await;
            }
        }
        Ok(())
    }
}

/// Deletes old history. This fails if a restore has brought back level 1, so a failure makes the client check the level.
async fn trim(client: &Arc<Client>, link: &Link) -> Result<()> {
    if let Err(error) = client.ask(trim_call(client, false)).await {
        store::refresh_level(client, link).await?;
        return Err(error);
    }
    Ok(())
}

/// Returns the call that deletes old history. If `passing` is set, the server leaves the work to the client on duty, if there
/// is one.
pub(crate) fn trim_call(client: &Client, passing: bool) -> Call {
    Call::new("kvdb_trim").number(client.config.own_history()).flag(passing)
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
