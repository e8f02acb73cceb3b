//! A handle's background tasks. While there are watches, one listens for notifications, and another polls behind a pooler. One client of
//! the store is also *on duty*: it ends expired leases and deletes history that can no longer be read.
//!
//! The client on duty periodically writes its id to the store, and another client takes over when those writes stop (see
//! `on_duty` in the SQL). This needs no session, so it also works behind a pooler.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{ErrorKind, Result};
use kvdb_net::{backoff, within};
use tokio::time::{Instant, sleep};

use crate::call::Call;
use crate::connection::client::Client;
use crate::connection::link::Link;
use crate::connection::store::expire_leases;
use crate::watch::poll::{keep_polling, poll};

/// How often the client on duty looks for expired leases.
const TICK: Duration = Duration::from_millis(250);
/// How often the other clients try to take over the duty. Jitter keeps them from all trying at the same time.
const ASK: Duration = Duration::from_millis(800);
/// How often that call also checks whether the inbox has been installed.
const INBOX: Duration = Duration::from_secs(5);
/// How often the client on duty trims the history.
const HISTORY: Duration = Duration::from_secs(1);
/// `kvdb_trim` stops after 100 ms even if it has more to delete. A call that has kept the server busy for this long has probably left a backlog.
const LONG_TRIM: Duration = Duration::from_millis(80);
/// How often to check for dead rows that vacuum cannot remove, and how many of them trigger a rewrite.
const SHRINK: Duration = Duration::from_secs(10);
const DEAD: i64 = 50_000;
/// How long a client without watches still listens to writes.
const UNWATCHED: Duration = Duration::from_secs(10);
/// How long a client with watches waits for a new connection before it reports an outage. It keeps connecting afterwards.
const UNREACHABLE: Duration = Duration::from_secs(2);

/// Starts the background tasks of a handle. Polling is a separate task, because the upkeep can block on writers.
pub(crate) fn start(client: &Arc<Client>) {
    spawn_until_closed(client, keep_running(Arc::clone(client)));
    spawn_until_closed(client, keep_polling(Arc::clone(client)));
}

fn spawn_until_closed(client: &Client, task: impl Future<Output = ()> + Send + 'static) {
    let mut closed = client.gate.subscribe();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => {}
            () = task => {}
        }
    });
}

async fn keep_running(client: Arc<Client>) {
    let mut backoff = backoff();
    let mut upkeep = Upkeep { client: rand::random_range(0..1 << 16), ..Upkeep::default() };
    loop {
        if upkeep.run(&client).await.is_err_and(|error| error == ErrorKind::Closed) {
            return;
        }
        upkeep.may_be_replaced = true;
        backoff.pause().await;
    }
}

#[derive(Debug, Default)]
struct Upkeep {
    /// This client's random id for `on_duty`.
    client: i64,
    on_duty: bool,
    /// Whether the store may have been replaced since the connections were opened, perhaps by a subscriber's copy.
    may_be_replaced: bool,
    asked: Option<Instant>,
    looked_for_inbox: Option<Instant>,
    history: Option<Instant>,
    shrunk: Option<Instant>,
}

impl Upkeep {
    /// Works until its connection ends or is silent for too long.
    async fn run(&mut self, client: &Arc<Client>) -> Result<()> {
        client.tidy(None);
        while client.is_missing().await? {
            self.may_be_replaced = true;
            sleep(TICK).await;
            client.tidy(None);
        }
        // An idle watch makes no calls, so this is the only place that can report its outage.
        if client.signal.has_watches() {
            let began = Instant::now();
            let connected = within(UNREACHABLE, client.link()).await;
            if connected.is_err() {
                client.gate.note(began, &connected);
            }
            connected?;
        }
        let link = client.link_for_writes().await?;
        tokio::select! {
            ended = self.work(client, &link) => ended,
            () = client.loses(&link) => Ok(()),
            never = keep_tidy(client, &link) => never,
        }
    }

    async fn work(&mut self, client: &Arc<Client>, link: &Arc<Link>) -> Result<()> {
        let tick = TICK.min(client.config.poll_interval);
        if self.may_be_replaced {
            client.store.subscription.detect(link).await?;
        }
        // When this client last had a watch, or `None` if it is not listening for notifications.
        let mut listening: Option<Instant> = None;
        let mut round_trip = Duration::ZERO;
        let mut has_backlog = false;
        while link.takes_calls() {
            let watches = client.signal.has_watches();
            // A pooler may deliver no notifications, and a subscription sends none.
            let may_listen = link.is_direct && !client.store.subscription.is_passive();
            if watches && !may_listen {
                poll(client).await?;
            } else if watches {
                if listening.replace(Instant::now()).is_none() {
                    link.listen(true).await?;
                    // Watches must read what was written while no notifications arrived.
                    client.signal.wake_all();
                }
            } else if listening.take_if(|last| last.elapsed() > UNWATCHED).is_some() {
                link.listen(false).await?;
            }
            tokio::select! {
                () = client.signal.registered(), if may_listen && listening.is_none() => continue,
                // Deleting a revision takes about half as long as a grouped put, so pauses would let the history grow.
                () = sleep(if std::mem::take(&mut has_backlog) { Duration::ZERO } else { tick }) => {}
            }
            if client.store.subscription.is_passive() {
                if is_due(&mut self.asked, ASK) && !client.store.subscription.detect(link).await? {
                    client.store.activate(link).await?;
                }
                continue;
            }
            // Level 1 lacks the function that trims history, so leave the duty to a client that can trim without it.
            if client.store.is_read_only() {
                self.on_duty = false;
                if is_due(&mut self.asked, ASK) {
                    expire_leases(link).await?;
                    client.store.refresh(link).await?;
                }
                continue;
            }
            let pause = if self.on_duty { TICK } else { ASK.mul_f64(rand::random_range(0.8..1.2)) };
            if is_due(&mut self.asked, pause) {
                let began = Instant::now();
                let call = Call::new("on_duty").number(self.client);
                let looks_for_inbox = is_due(&mut self.looked_for_inbox, INBOX);
                let rows = link.call(if looks_for_inbox { call.with_inbox() } else { call }).await?;
                round_trip = began.elapsed();
                let reply = rows.first().and_then(|row| row.number).unwrap_or_default();
                self.on_duty = reply & 1 != 0;
                if looks_for_inbox {
                    client.store.note_inbox(reply & 2 != 0);
                }
                if self.on_duty {
                    expire_leases(link).await?;
                }
            }
            if self.on_duty && is_due(&mut self.history, HISTORY) {
                trim(client, link).await?;
                has_backlog = self.history.take_if(|began| began.elapsed() >= round_trip + LONG_TRIM).is_some();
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
    if let Err(error) = client.ask(client.store.trim_call(false)).await {
        client.store.refresh(link).await?;
        return Err(error);
    }
    Ok(())
}

/// Closes other connections when they are dead or no longer needed.
async fn keep_tidy(client: &Client, link: &Arc<Link>) -> ! {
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
