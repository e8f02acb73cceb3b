//! Tests a leader that is paused for longer than its TTL and then resumes as if it were still the leader.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb::recipes::{Campaign, Election, ElectionEvent};
use kvdb_testsuite::{Fixture, Store};
use libtest_mimic::Failed;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::child::COMES;
use crate::runtime;

/// The number of elections that run at the same time, and of rounds in each. A round mostly waits for a TTL.
const INSIDE: (usize, usize) = (4, 25);
const ON_SERVERS: (usize, usize) = (10, 3);
/// The leader's first TTL, where the store grants one that short.
const TTL: Duration = Duration::from_millis(30);

/// What a leader could write after its pause.
struct Woken {
    /// The store took what it wrote under its fence.
    fenced: bool,
    /// It wrote over what the next leader had written.
    unfenced: bool,
}

/// What came of the terms of one election.
#[derive(Default)]
struct Terms {
    rounds: usize,
    overlaps: usize,
    unfenced: usize,
}

/// The old leader sends this before its pause. It leads with `token`, and continues after a message to `wake`.
struct StandsStill {
    token: Revision,
    wake: mpsc::Sender<()>,
    woken: oneshot::Receiver<Result<Woken, String>>,
}

/// Makes leaders stand still while the next one is elected.
pub(crate) fn paused(store: &Arc<dyn Store>) -> Result<(), Failed> {
    let (lanes, rounds) = if store.counts_exactly() { INSIDE } else { ON_SERVERS };
    let began = Instant::now();
    let (terms, ttl) = runtime().block_on(async {
        let fixture: Arc<dyn Fixture> = store.fixture().await?.into();
        // A fixture may be shared.
        let domain = format!("test-{:016x}", rand::random::<u64>());
        let open = Open { name: store.name(), fixture, domain };
        let kv = open.handle().await?;
        let ttl = TTL.max(kv.limits().ttl_min);
        let mut elections = JoinSet::new();
        for n in 0..lanes {
            let (kv, open) = (kv.clone(), open.clone());
            elections.spawn(async move { terms(&kv, open, &format!("job{n}"), ttl, rounds).await });
        }
        let mut all = Terms::default();
        while let Some(ended) = elections.join_next().await {
            let terms = ended??;
            all.rounds += terms.rounds;
            all.overlaps += terms.overlaps;
            all.unfenced += terms.unfenced;
        }
        kv.close().await?;
        Ok::<_, Failed>((all, ttl))
    })?;
    println!(
        "locks {} election: {} rounds, overlap by token {}, unfenced control {}; leaders stood still past a TTL from \
         {ttl:?}, {:.1} s",
        store.name(),
        terms.rounds,
        terms.overlaps,
        terms.unfenced,
        began.elapsed().as_secs_f64(),
    );
    if terms.overlaps != 0 || terms.rounds != lanes * rounds {
        return Err(format!("{} of {} paused leaders overwrote the next one", terms.overlaps, terms.rounds).into());
    }
    if terms.unfenced == 0 {
        return Err("no unfenced write replaced that of the next leader, so this proves nothing".into());
    }
    Ok(())
}

/// Opens handles on one domain of one fixture.
#[derive(Clone)]
struct Open {
    name: &'static str,
    fixture: Arc<dyn Fixture>,
    domain: String,
}

impl Open {
    async fn handle(&self) -> Result<Handle> {
        let options = Options::new();
        kvdb_test_helpers::open_handle(self.name, self.fixture.connect(&options).await?, &self.domain, &options)
    }
}

/// Runs one election. The old leaders have a thread of their own. Their pause blocks this thread, and so also stops
/// their keep-alives and timers.
async fn terms(kv: &Handle, open: Open, name: &str, ttl: Duration, rounds: usize) -> Result<Terms, Failed> {
    let (meet, mut met) = tokio::sync::mpsc::unbounded_channel();
    let election = name.to_owned();
    let old = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let kv = open.handle().await?;
            let mut ttl = ttl;
            for _ in 0..rounds {
                lead(&kv, &election, &mut ttl, &meet).await?;
            }
            kv.close().await?;
            Ok::<_, Failed>(())
        })
    });
    let mut terms = Terms::default();
    let mut last = Revision::ZERO;
    while let Some(StandsStill { token, wake, woken }) = met.recv().await {
        // Its TTL is longer, so that it stays leader on a busy machine.
        let mut next = Election::new(kv, name).id("next").campaign("next").await?;
        let after = leads(&mut next).await?;
        if token <= last || after <= token {
            return Err(format!("{name}: tokens {last}, {token}, {after}").into());
        }
        last = after;
        let fence = next.fence().ok_or("a leader without a fence")?;
        for key in ["fenced", "unfenced"] {
            kv.put(&format!("{name}/{key}"), after.to_string()).fenced_by(fence.clone()).await?;
        }
        wake.send(())?;
        let woken = tokio::time::timeout(COMES, woken).await.map_err(|_| "the old leader does not wake up")???;
        terms.rounds += 1;
        terms.overlaps += usize::from(woken.fenced || value_of(kv, name, "fenced").await? != after.to_string());
        // The control: without a fence the old leader writes over what the next one wrote.
        terms.unfenced += usize::from(woken.unfenced && value_of(kv, name, "unfenced").await? == token.to_string());
        if !next.is_leader() {
            return Err(format!("{name}: the old leader took the next one's leadership").into());
        }
        next.resign().await?;
    }
    tokio::task::spawn_blocking(move || old.join()).await?.map_err(|_| "the old leader panicked")??;
    Ok(terms)
}

/// One round of an old leader: it checks that it leads, pauses, and then writes.
async fn lead(
    kv: &Handle,
    name: &str,
    ttl: &mut Duration,
    meet: &tokio::sync::mpsc::UnboundedSender<StandsStill>,
) -> Result<(), Failed> {
    let (mut campaign, fence) = loop {
        let mut campaign = Election::new(kv, name).id("old").ttl(*ttl).campaign("old").await?;
        if let Ok(led) = tokio::time::timeout(*ttl * 30, leads(&mut campaign)).await {
            let token = led?;
            if let Some(fence) = campaign.fence().filter(|fence| fence.token() == token) {
                break (campaign, fence);
            }
        }
        // A candidate cannot lead while a grant and a write take longer than its TTL.
        campaign.resign().await?;
        *ttl *= 2;
    };
    let token = fence.token();
    let (wake, asleep) = mpsc::channel();
    let (report, woken) = oneshot::channel();
    meet.send(StandsStill { token, wake, woken })?;
    // The whole thread, for as long as it takes the next one to lead.
    if asleep.recv_timeout(COMES * 2).is_err() {
        return Err("nobody else came to lead".into());
    }
    let _ = report.send(wake_up(kv, name, token, fence).await);
    // It gets the event about its loss, although late.
    match tokio::time::timeout(COMES, campaign.next()).await {
        Ok(Some(Ok(ElectionEvent::Lost))) if !campaign.is_leader() => {}
        other => return Err(format!("a leader that was paused gets {other:?}").into()),
    }
    campaign.resign().await?;
    Ok(())
}

async fn wake_up(kv: &Handle, name: &str, token: Revision, fence: Fence) -> Result<Woken, String> {
    let unfenced = format!("{name}/unfenced");
    let unfenced = settled(|| kv.put(&unfenced, token.to_string())).await.map_err(|error| error.to_string())?;
    let fenced = format!("{name}/fenced");
    let fenced = match settled(|| kv.put(&fenced, token.to_string()).fenced_by(fence.clone())).await {
        Ok(_) => true,
        Err(error) if *error.kind() == ErrorKind::LockLost => false,
        Err(error) => return Err(format!("a fenced write of an old leader returns {error:?}")),
    };
    Ok(Woken { fenced, unfenced: unfenced.value == token.to_string() })
}

/// The token with which it leads, however often it loses before.
async fn leads(campaign: &mut Campaign) -> Result<Revision, Failed> {
    loop {
        let event = tokio::time::timeout(COMES, campaign.next()).await.map_err(|_| "nobody leads")?;
        if let ElectionEvent::Leader { token } = event.ok_or("the campaign has ended")?? {
            return Ok(token);
        }
    }
}

/// Repeats a call until the store is in reach again: a client that stood still may have lost its connection.
async fn settled<T, F: IntoFuture<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(error) if error.retry() != Retry::Never && began.elapsed() < COMES => {}
            ended => return ended,
        }
    }
}

async fn value_of(kv: &Handle, name: &str, key: &str) -> Result<String, Failed> {
    let pair = kv.get(&format!("{name}/{key}")).await?;
    Ok(pair.and_then(|pair| pair.text().map(str::to_owned)).ok_or("the key has no text")?)
}
