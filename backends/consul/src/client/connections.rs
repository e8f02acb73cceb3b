//! The connections to one agent. A firewall or a failover can swallow the packets of open connections while new ones work.
//! The HTTP client cannot close its unused connections, so the whole client is replaced after a silence.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb_core::Result;
use kvdb_net::locked;
use reqwest::Client;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long the reply on a new connection may take before the agent counts as cut off.
pub(crate) const NEW_REPLY: Duration = Duration::from_secs(2);

/// How long an old connection may stay silent after a new one has replied. An agent that was only slow replies on both.
const GRACE: Duration = Duration::from_secs(1);

/// The HTTP client that a request uses.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Requests,
    /// The probes of blocking queries. No other request takes their connection, so it is as old as the queries.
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
        let mut clients = locked(&self.clients);
        if matches!(lane, Lane::WatchProbes) && clients.watch_probes.is_none() {
            clients.watch_probes = (self.build)().ok();
        }
        match (lane, &clients.watch_probes) {
            (Lane::WatchProbes, Some(client)) => client.clone(),
            _ => clients.requests.clone(),
        }
    }

    /// Makes later requests use only connections that were opened after `sent`. Open requests continue.
    pub(crate) fn replace(&self, sent: Instant) {
        let mut clients = locked(&self.clients);
        if clients.since <= sent
            && let Ok(requests) = (self.build)()
        {
            *clients = Clients { requests, watch_probes: None, since: Instant::now() };
        }
    }

    /// Compares a probe that is still unanswered on a replaced connection with the same probe on a new connection.
    ///
    /// It runs in a task, because other requests need the result also if the caller gives up.
    pub(crate) fn compare<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        old: F,
        new: impl Future<Output = bool> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.comparing).try_acquire_owned() else { return };
        let connections = Arc::clone(self);
        let replaced = locked(&self.clients).since;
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

    /// Waits until the connection of a request that was sent at `sent` counts as dead.
    pub(crate) async fn until_dead(&self, sent: Instant) {
        let _ = self.dead_before.subscribe().wait_for(|before| sent < *before).await;
    }

    /// Waits until the agent replies neither on an old connection nor on a new one.
    pub(crate) async fn until_cut_off(&self) {
        self.cut_off.notified().await;
    }
}
