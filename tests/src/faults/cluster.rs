//! Abstracts over a cluster of servers, and injects faults into it under load.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use kvdb::prelude::*;
use kvdb_core::registry::BackendFactory;
use kvdb_servers::{Cluster, Proxy};
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::load::{Load, Open, TIMEOUT};
use super::run::progress;

/// Real servers of one store. Their calls block and have deadlines of their own.
#[derive(Debug)]
pub(crate) struct Servers {
    /// The backend that talks to them.
    pub(crate) factory: &'static BackendFactory,
    /// What a client needs besides the endpoints.
    pub(crate) options: Options,
    pub(crate) cluster: Cluster,
}

impl Deref for Servers {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// Longer than a server needs to apply a request whose reply is swallowed.
const APPLIED: Duration = Duration::from_millis(200);

/// A fault of a cluster or of the connections to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The leader is killed and started again.
    KillLeader,
    /// The leader is stopped for 1 to 5 s.
    PauseLeader,
    /// A follower is stopped for 1 to 5 s.
    PauseFollower,
    /// The leader is cut off from the others for 1 to 5 s, not from its clients.
    IsolateLeader,
    /// Every connection is reset and no new one is taken for a moment.
    Cut,
    /// The connections stay open but transfer nothing for 1 to 5 s.
    Stall,
    /// The server has closed its side of every connection, and takes what comes.
    HalfOpen,
    /// Requests arrive a byte a second.
    Trickle,
    /// The server applies the requests, but the replies are lost. Then the connections break.
    DropReplies,
}

/// Runs a blocking call of a cluster.
pub(crate) async fn blocking<T: Send + 'static>(
    cluster: &Arc<Servers>,
    call: impl FnOnce(&Servers) -> io::Result<T> + Send + 'static,
) -> Result<T, Failed> {
    let cluster = Arc::clone(cluster);
    Ok(tokio::task::spawn_blocking(move || call(&cluster)).await??)
}

/// Starts a proxy in front of each member. Returns the proxies and their endpoints.
pub(crate) fn proxies(cluster: &Servers) -> Result<(Vec<Proxy>, Vec<String>), Failed> {
    let mut proxies = (Vec::new(), Vec::new());
    for endpoint in cluster.endpoints() {
        let (host, port) = endpoint.rsplit_once(':').ok_or("an endpoint has a port")?;
        let proxy = Proxy::start(port.parse()?)?;
        proxies.1.push(format!("{host}:{}", proxy.port()));
        proxies.0.push(proxy);
    }
    Ok(proxies)
}

/// Opens clients of these endpoints.
pub(crate) fn opener(cluster: &Arc<Servers>, endpoints: Vec<String>) -> Open {
    let (factory, options) = (cluster.factory, cluster.options.clone().timeout(TIMEOUT));
    Arc::new(move |domain| {
        let (endpoints, options) = (endpoints.clone(), options.clone());
        async move {
            let backend = (factory.connect)(endpoints, options.clone()).await?;
            Handle::open(factory.name, backend, domain, &options)
        }
        .boxed()
    })
}

/// Injects the faults in a random order that depends on the seed, with calls in between. Returns a summary.
pub(crate) async fn inject_faults(
    cluster: &Arc<Servers>,
    proxies: &[Proxy],
    faults: &[Fault],
    load: &Load,
    (seed, between): (u64, usize),
) -> Result<String, Failed> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0xfa);
    let mut faults = faults.to_vec();
    for n in (1..faults.len()).rev() {
        faults.swap(n, rng.random_range(0..=n));
    }
    for fault in &faults {
        progress(load, load.acknowledged() + between).await?;
        one(cluster, proxies, *fault, &mut rng).await.map_err(|failed| format!("{fault:?}: {failed:?}"))?;
    }
    progress(load, load.acknowledged() + between).await?;
    faults.sort_unstable();
    let counted = faults.chunk_by(|a, b| a == b).map(|same| format!("{} x {:?}", same.len(), same[0]));
    Ok(counted.collect::<Vec<_>>().join(", "))
}

async fn one(cluster: &Arc<Servers>, proxies: &[Proxy], fault: Fault, rng: &mut StdRng) -> Result<(), Failed> {
    let mut lasts = |from: u64, to: u64| Duration::from_millis(rng.random_range(from..=to));
    let (moment, long) = (lasts(100, 1000), lasts(1000, 5000));
    match fault {
        Fault::KillLeader => {
            let leader = blocking(cluster, |cluster| cluster.leader()).await?;
            blocking(cluster, move |cluster| cluster.member(leader)?.kill()).await?;
            tokio::time::sleep(moment).await;
            blocking(cluster, move |cluster| cluster.member(leader)?.launch()).await?;
            // All members must run before the next fault. Otherwise two faults could cost the quorum.
            blocking(cluster, |cluster| cluster.ready()).await
        }
        Fault::PauseLeader | Fault::PauseFollower => {
            let leader = blocking(cluster, |cluster| cluster.leader()).await?;
            let paused = if fault == Fault::PauseLeader { leader } else { (leader + 1) % cluster.endpoints().len() };
            blocking(cluster, move |cluster| cluster.member(paused)?.pause()).await?;
            tokio::time::sleep(long).await;
            blocking(cluster, move |cluster| cluster.member(paused)?.resume()).await?;
            blocking(cluster, |cluster| cluster.ready()).await
        }
        Fault::IsolateLeader => {
            let leader = blocking(cluster, |cluster| cluster.leader()).await?;
            blocking(cluster, move |cluster| cluster.isolate(leader)).await?;
            tokio::time::sleep(long).await;
            blocking(cluster, |cluster| cluster.heal()).await?;
            blocking(cluster, |cluster| cluster.ready()).await
        }
        Fault::Cut | Fault::Stall | Fault::HalfOpen | Fault::Trickle | Fault::DropReplies => {
            for proxy in proxies {
                match fault {
                    Fault::Cut => proxy.cut()?,
                    Fault::Stall => proxy.stall(),
                    Fault::HalfOpen => proxy.half_close(),
                    Fault::Trickle => proxy.limit(1),
                    _ => proxy.drop_replies(APPLIED),
                }
            }
            tokio::time::sleep(if fault == Fault::Cut { moment } else { long }).await;
            Ok(proxies.iter().try_for_each(Proxy::heal)?)
        }
    }
}
