//! A seeded workload for a set of shards whose members take turns to join, stop, crash and restart (contract 13.24 to
//! 13.26).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::time::Duration;

use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_recipes::{Shard, Shards};
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::assert_no_member_waits;
use crate::holders::{HoldRequest, Holding, Mode};
use crate::ledger::{Ledger, Phase};
use crate::workloads::{CLIENTS, Client, Kind, NO_CHECK, Subject, Task, one_in, up_to};

pub(crate) const SHARDS: Subject = Subject {
    tasks: &[
        Task { name: "member", kind: Kind::Background, round: |client| Box::pin(member(client)) },
        Task { name: "all shards run", kind: Kind::Rounds, round: |client| Box::pin(all_shards_run(client)) },
    ],
    at_the_end: |ledger| Box::pin(is_balanced_and_at_rest(ledger)),
    after_the_crash: NO_CHECK,
};

const NAME: &str = "ingest";

/// The time between two stops of a rolling restart.
const TURN: Duration = Duration::from_secs(8);

/// At the end of a run, no work has begun or ended for this time.
const REST: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct Works {
    count: u32,
    /// During the faults, the members stop in turn instead of at random.
    is_rolling: bool,
    /// By their tokens.
    running: RefCell<BTreeMap<Revision, Work>>,
    changed: Cell<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Work {
    shard: u32,
    client: &'static str,
    token: Revision,
}

impl Works {
    pub(crate) fn random() -> Self {
        Self {
            // A member takes 16 shards at once.
            count: if one_in(4) { within(49..70) } else { within(2..8) },
            is_rolling: one_in(2),
            running: RefCell::default(),
            changed: Cell::new(Instant::now()),
        }
    }

    fn sorted(&self) -> Vec<Work> {
        let mut works: Vec<_> = self.running.borrow().values().copied().collect();
        works.sort();
        works
    }

    fn has_each_shard_once(&self) -> bool {
        self.sorted().iter().map(|work| work.shard).eq(0..self.count)
    }
}

/// Lists a work as running until it is dropped.
struct Running<'a> {
    works: &'a Works,
    token: Revision,
}

impl<'a> Running<'a> {
    fn new(works: &'a Works, work: Work) -> Self {
        works.running.borrow_mut().insert(work.token, work);
        works.changed.set(Instant::now());
        Self { works, token: work.token }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.works.running.borrow_mut().remove(&self.token);
        self.works.changed.set(Instant::now());
    }
}

async fn member(client: &Client) -> Result<()> {
    let set = Shards::new(&client.kv, NAME, client.ledger.shards.count).id(client.id.client);
    // The recipe catches the panics of a work, and so its failed checks.
    let set = set.on_failure(|_, failure| assert!(failure.to_string().contains("drain time"), "{failure}"));
    // Each lock is requested after this.
    let joining = HoldRequest::lock(client, NAME, Mode::Exclusive);
    let work = |shard: Shard| {
        let request = HoldRequest { name: format!("{NAME}/{}", shard.number()), ..joining.clone() };
        consume(client, request, shard)
    };
    client.note(format_args!("joins `{NAME}`"));
    let stop = async {
        until_it_stops(client).await;
        client.note(format_args!("leaves `{NAME}`"));
    };
    let ended = set.run_until(stop, work).await;
    assert!(ended.is_ok(), "the member {} has not gone on: {ended:?}", client.id.client);
    Ok(())
}

/// Members stop during the faults. After them, there is one more rolling restart.
async fn until_it_stops(client: &Client) {
    let ledger = &client.ledger;
    let place = (1..).zip(CLIENTS).find_map(|(place, name)| (name == client.id.client).then_some(place)).unwrap();
    if ledger.has_reached(Phase::Settling) {
        return pending().await;
    }
    let round = 5 * TURN;
    let since_its_turn = (ledger.began.elapsed() + round - place * TURN).as_secs() % round.as_secs();
    let life = if ledger.shards.is_rolling { round - Duration::from_secs(since_its_turn) } else { up_to(60) };
    if timeout(life, ledger.until(Phase::Recovery)).await.is_ok() {
        ledger.until(Phase::Settling).await;
        sleep(place * TURN).await;
    }
}

async fn consume(client: &Client, request: HoldRequest, shard: Shard) -> Result<()> {
    let fence = shard.fence();
    let holding = Holding::until_dropped(client, request, fence.token());
    let work = Work { shard: shard.number(), client: client.id.client, token: fence.token() };
    let _running = Running::new(&client.ledger.shards, work);
    let mut steps = pin!(async {
        while timeout(up_to(10), shard.leaving()).await.is_err() {
            holding.write(&fence).await;
        }
        // Some work outlasts the drain time.
        holding.work_blindly(&fence).await;
    });
    poll_fn(|context| {
        let is_valid = shard.valid_until().is_some_and(|until| Instant::from(until) > Instant::now());
        assert!(is_valid, "{work:?} is polled after its valid_until");
        steps.as_mut().poll(context).map(Ok)
    })
    .await
}

async fn all_shards_run(client: &Client) -> Result<()> {
    while !client.ledger.shards.has_each_shard_once() {
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn is_balanced_and_at_rest(ledger: &Ledger) -> Result<()> {
    let works = ledger.shards.sorted();
    assert!(ledger.shards.has_each_shard_once(), "{} shards have these works: {works:?}", ledger.shards.count);
    let counts = CLIENTS.map(|client| works.iter().filter(|work| work.client == client).count());
    assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "the members have {counts:?} shards");
    let rest = ledger.shards.changed.get().elapsed();
    assert!(rest >= REST, "a shard has moved {rest:?} before the end");
    let owners = Shards::new(&ledger.witness, NAME, ledger.shards.count).owners().await?;
    for (work, owner) in works.iter().zip(owners) {
        let is_shown = owner.as_ref().is_some_and(|owner| owner.id == work.client && owner.token == work.token);
        assert!(is_shown, "{work:?} runs, but the owner is {owner:?}");
    }
    assert_no_member_waits(&ledger.witness).await;
    Ok(())
}
