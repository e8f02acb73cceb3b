//! Manages the connections to one agent. A firewall or a failover can silently drop the packets of existing connections while
//! new ones work. The HTTP client cannot close its idle connections, so the whole client is replaced when a reply is overdue.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;
use parking_lot::Mutex;
use reqwest::Client;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for a reply on a new connection before the agent is considered unreachable.
pub(crate) const NEW_REPLY: Duration = Duration::from_secs(2);

/// How long an old connection may stay silent after a new one has replied. An agent that was only slow replies on both.
const GRACE: Duration = Duration::from_secs(1);

/// Selects the HTTP client for a request.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Requests,
    /// For the probes sent during blocking queries. No other request uses their connection, so it is as old as the queries' own.
    WatchProbes,
}

pub(crate) struct Connections {
    build: Box<dyn Fn() -> Result<Client> + Send + Sync>,
    clients: Mutex<Clients>,
    /// Requests that were sent before this time are on dead connections.
    dead_before: watch::Sender<Instant>,
    cut_off: Notify,
    /// Allows one comparison at a time.
    comparing: Arc<Semaphore>,
}

struct Clients {
    requests: Client,
    /// Created at its first use.
    watch_probes: Option<Client>,
    since: Instant,
}

impl Connections {
    pub(crate) fn new(build: impl Fn() -> Result<Client> + Send + Sync + 'static) -> Result<Arc<Self>> {
        let since = Instant::now();
        Ok(Arc::new(Self {
            clients: Mutex::new(Clients { requests: build()?, watch_probes: None, since }),
            build: Box::new(build),
            dead_before: watch::Sender::new(since),
            cut_off: Notify::new(),
            comparing: Semaphore::new(1).into(),
        }))
    }

    pub(crate) fn client(&self, lane: Lane) -> Client {
        let mut clients = self.clients.lock();
        if matches!(lane, Lane::WatchProbes) && clients.watch_probes.is_none() {
            clients.watch_probes = (self.build)().ok();
        }
        match (lane, &clients.watch_probes) {
            (Lane::WatchProbes, Some(client)) => client.clone(),
            _ => clients.requests.clone(),
        }
    }

    /// Ensures that later requests use only connections opened after `sent`. Requests in flight continue.
    pub(crate) fn replace(&self, sent: Instant) {
        let mut clients = self.clients.lock();
        if clients.since <= sent
            && let Ok(requests) = (self.build)()
        {
            *clients = Clients { requests, watch_probes: None, since: Instant::now() };
        }
    }

    /// Races a probe that is still unanswered on an old connection against the same probe on a new one. If only the new
    /// one gets a reply, the old connections are marked dead. If neither does, the agent is unreachable.
    ///
    /// This runs in its own task, because other requests need the result even if the caller is cancelled.
    pub(crate) fn compare<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        old: F,
        new: impl Future<Output = bool> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.comparing).try_acquire_owned() else { return };
        let connections = Arc::clone(self);
        let replaced = self.clients.lock().since;
        tokio::spawn(async move {
            let _permit = permit;
            let replied = async {
                let replied = timeout(NEW_REPLY, new).await == Ok(true);
                if replied {
                    sleep(GRACE).await;
                }
                replied
            };
            tokio::select! {
                biased;
                _ = old => {}
                replied = replied => match replied {
                    true => drop(connections.dead_before.send_replace(replaced)),
                    false => connections.cut_off.notify_waiters(),
                },
            }
        });
    }

    /// Waits until the connections in use at `sent` are marked dead.
    pub(crate) async fn until_dead(&self, sent: Instant) {
        let _ = self.dead_before.subscribe().wait_for(|before| sent < *before).await;
    }

    /// Waits until the agent is unreachable on both an old and a new connection.
    pub(crate) async fn until_cut_off(&self) {
        self.cut_off.notified().await;
    }
}
