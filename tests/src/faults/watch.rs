//! Tests that one watch keeps delivering changes while the leader is killed, another member restarts, and the watch's
//! session (if it has one) ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb_servers::Proxy;
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{Servers, blocking, opener, proxies};
use super::outage::is_outage;
use super::scenarios::Start;
use crate::runtime;

/// Writes and deletes, on few keys: most deletions find one.
const WRITES: usize = 1000;
const KEYS: usize = 24;
/// How long anything here may take that must come.
const COMES: Duration = Duration::from_secs(60);

/// What the events of a watch with previous values add up to.
#[derive(Debug, Default)]
pub(crate) struct Delivered {
    pub(crate) state: BTreeMap<String, KvPair>,
    pub(crate) puts: usize,
    pub(crate) deletions: usize,
    pub(crate) resyncs: usize,
}

impl Delivered {
    /// Applies the next event. Fails if a deletion does not have the value that the key had.
    pub(crate) fn take(&mut self, event: &Event) -> Result<(), Failed> {
        match event {
            Event::Put(pair) => {
                self.puts += 1;
                self.state.insert(pair.key.clone(), pair.clone());
            }
            Event::Delete(pair) | Event::Expire(pair) => {
                self.deletions += 1;
                let before = self.state.remove(&pair.key);
                if before.as_ref().map(|before| &before.value) != Some(&pair.value) {
                    return Err(format!("the deletion {pair:?} of {before:?} is reported").into());
                }
            }
            Event::Resynced { .. } => self.resyncs += 1,
            _ => {}
        }
        Ok(())
    }

    /// Whether this is exactly what is there.
    pub(crate) fn is(&self, listed: &[KvPair]) -> bool {
        let delivered =
            self.state.values().map(|pair| (&pair.key, &pair.value, pair.modified_index, pair.created_index));
        delivered.eq(listed.iter().map(|pair| (&pair.key, &pair.value, pair.modified_index, pair.created_index)))
    }

    /// Follows a watch until it has reported what is there.
    pub(crate) async fn reach(&mut self, watch: &mut Watch, listed: &[KvPair]) -> Result<(), Failed> {
        let follow = async {
            while !self.is(listed) {
                let event = watch.next().await.ok_or("the watch ended")??;
                self.take(&event)?;
            }
            Ok(())
        };
        match tokio::time::timeout(COMES, follow).await {
            Ok(reached) => reached,
            Err(_) => Err(format!("the watch adds up to {:?}, listed is {listed:?}", self.state).into()),
        }
    }
}

/// Checks that the watch delivers the state of the store, and that each deletion has the deleted value.
pub(crate) fn held(name: &str, start: Start, expire: Expire, seed: u64) -> Result<(), Failed> {
    let cluster = Arc::new(start()?);
    let began = Instant::now();
    runtime().block_on(async {
        let (proxies, behind) = proxies(&cluster)?;
        let proxies = Arc::new(proxies);
        let kv = opener(&cluster, cluster.endpoints())("held").await?;
        let watching = opener(&cluster, behind)("held").await?;
        let mut watch = watching.watch_tree("").previous().await?;
        let mut delivered = Delivered::default();
        let mut writes = tokio::spawn(write(
            [kv.clone(), watching.clone()],
            Arc::clone(&cluster),
            Arc::clone(&proxies),
            expire,
            seed,
        ));
        let (retried, expired) = loop {
            tokio::select! {
                event = watch.next() => delivered.take(&event.ok_or("the watch ended")??)?,
                ended = &mut writes => break ended??,
            }
        };
        blocking(&cluster, |cluster| cluster.ready()).await?;
        let listed = kv.list("").await?;
        delivered.reach(&mut watch, &listed).await?;
        let Delivered { puts, deletions, resyncs, .. } = delivered;
        println!(
            "faults {name} watch: {WRITES} writes and deletes, {retried} of them not at the first try, through a \
             killed leader, a restarted member and {expired} expired sessions: {puts} puts and {deletions} deletions \
             reported, each of what was there, {resyncs} resyncs, {} keys as listed; {} s",
            listed.len(),
            began.elapsed().as_secs(),
        );
        if deletions < WRITES / 20 {
            return Err(format!("{deletions} deletions prove too little").into());
        }
        Ok(())
    })
}

/// Ends a session of the clients behind these proxies, if the store has sessions. Returns how many have ended.
pub(crate) type Expire = fn(&Servers, &[Proxy]) -> std::io::Result<usize>;

/// Writes and deletes keys, and repeats each call until it succeeds. Meanwhile, the sessions behind the proxies expire.
/// Returns how many calls were repeated, and how many sessions expired.
async fn write(
    [kv, watching]: [Handle; 2],
    cluster: Arc<Servers>,
    proxies: Arc<Vec<Proxy>>,
    expire: Expire,
    seed: u64,
) -> Result<(usize, usize), Failed> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x3a);
    let (mut retried, mut ending) = (0, None);
    for n in 0..WRITES {
        if n == WRITES / 4 {
            let leader = blocking(&cluster, |cluster| cluster.leader()).await?;
            blocking(&cluster, move |cluster| cluster.member(leader)?.launch()).await?;
        }
        if n == WRITES / 2 {
            // All members must run, so that the restart of one does not cost the quorum.
            blocking(&cluster, |cluster| cluster.ready()).await?;
            let leader = blocking(&cluster, |cluster| cluster.leader()).await?;
            let other = (leader + 1) % cluster.endpoints().len();
            blocking(&cluster, move |cluster| cluster.member(other)?.launch()).await?;
        }
        if n == WRITES / 4 * 3 {
            blocking(&cluster, |cluster| cluster.ready()).await?;
            // The restarts may have ended the watch's session. It needs a new one, or none could expire.
            watching.get("any").timeout(COMES).await?;
            let (cluster, proxies) = (Arc::clone(&cluster), Arc::clone(&proxies));
            ending = Some(tokio::task::spawn_blocking(move || expire(&cluster, &proxies)));
        }
        let key = format!("d{}/k{}", rng.random_range(0..2), rng.random_range(0..KEYS / 2));
        let deletes = rng.random_bool(0.4);
        let first = Instant::now();
        let mut tries = 0;
        loop {
            let done =
                if deletes { kv.delete(&key).await.map(drop) } else { kv.put(&key, format!("{n}")).await.map(drop) };
            match done {
                Ok(()) => break,
                Err(error) if *error.kind() == ErrorKind::NotFound => break,
                Err(error) if is_outage(&error) && first.elapsed() < COMES => tries += 1,
                Err(error) => return Err(error.into()),
            }
        }
        retried += usize::from(tries > 0);
    }
    let expired = match ending {
        Some(ending) => ending.await??,
        None => 0,
    };
    Ok((retried, expired))
}
