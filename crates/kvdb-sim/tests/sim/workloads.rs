//! What each client does. A workload is one round; the client repeats it, also after an error.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvdb_core::prelude::*;
use kvdb_core::random::within;
use kvdb_core::recipes::{Election, ElectionOptions, Queue, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::ledger::{Ledger, View, Written};

pub(crate) const ACCOUNTS: [&str; 3] = ["accounts/a", "accounts/b", "accounts/c"];

/// One process.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) name: &'static str,
    pub(crate) kv: Handle,
    pub(crate) queue: Queue,
    pub(crate) ledger: Rc<Ledger>,
}

pub(crate) type Workload = for<'a> fn(&'a Client) -> LocalBoxFuture<'a, Result<()>>;

/// The workloads by subject.
pub(crate) const SUBJECTS: &[&[(&str, Workload)]] = &[
    &[("lock", |client| Box::pin(lock(client)))],
    &[("semaphore", |client| Box::pin(semaphore(client)))],
    &[("election", |client| Box::pin(election(client)))],
    &[("produce", |client| Box::pin(produce(client))), ("work", |client| Box::pin(work(client)))],
    &[("transfer", |client| Box::pin(transfer(client)))],
    &[("write", |client| Box::pin(write(client))), ("watch", |client| Box::pin(watch(client)))],
];

pub(crate) fn up_to(seconds: u64) -> Duration {
    Duration::from_millis(within(0..seconds * 1000))
}

fn one_in(count: u32) -> bool {
    within(0..count) == 0
}

impl Client {
    /// Works under a lock for a while. `valid_until` also returns the end of a lock delay.
    async fn hold(
        &self,
        (lock, permits): (&'static str, usize),
        fence: &Fence,
        token: Revision,
        valid_until: impl Fn() -> Option<std::time::Instant>,
    ) {
        let promise = || valid_until().filter(|end| Instant::from(*end) > Instant::now());
        if promise().is_some() {
            self.ledger.note(self.name, format_args!("holds `{lock}` with {token}"));
            self.ledger.acquired(lock, permits, token);
        }
        let end = Instant::now() + up_to(if one_in(8) { 12 } else { 2 });
        while let Some(until) = promise().filter(|_| Instant::now() < end) {
            self.ledger.promise(lock, token, until);
            sleep(Duration::from_millis(500)).await;
        }
        // Also after a loss, as a holder that was suspended does.
        if permits == 1 {
            let is_overtaken = self.ledger.highest_token(lock) > token;
            if let Ok(written) = self.kv.put(&format!("fenced/{lock}"), "x").fenced_by(fence).await {
                assert!(!self.ledger.is_durable || !is_overtaken, "{token} wrote after it had lost `{lock}`");
                self.ledger.fenced_write(lock, token, written.modified_index);
            }
        }
        self.ledger.note(self.name, format_args!("releases `{lock}` with {token}"));
        self.ledger.released(lock, token);
    }

    async fn hold_guard(&self, lock: (&'static str, usize), guard: LockGuard) -> Result<()> {
        self.hold(lock, &guard.fence(), guard.fencing_token(), || guard.valid_until().or(guard.reserved_until())).await;
        if one_in(3) { Ok(()) } else { guard.release().await }
    }
}

/// Gives up at a random await in some rounds.
async fn impatiently<T>(call: impl IntoFuture<Output = Result<T>>) -> Result<T> {
    let limit = if one_in(5) { Duration::from_millis(within(0..20)) } else { Duration::from_secs(3600) };
    timeout(limit, call).await.unwrap_or_else(|_| Err(Error::new(ErrorKind::Timeout, "the test gave up")))
}

async fn lock(client: &Client) -> Result<()> {
    let guard = match within(0..6) {
        0 => client.kv.try_lock("lock").await?,
        1 => client.kv.lock("lock").wait(up_to(5)).await?,
        _ => impatiently(client.kv.lock("lock")).await?,
    };
    client.hold_guard(("lock", 1), guard).await
}

async fn semaphore(client: &Client) -> Result<()> {
    let guard = impatiently(Semaphore::new(&client.kv, "semaphore", 2)?.acquire()).await?;
    client.hold_guard(("semaphore", 2), guard).await
}

async fn election(client: &Client) -> Result<()> {
    let mut campaign = Election::new(&client.kv, "election").campaign(client.name, ElectionOptions::new()).await?;
    let token = loop {
        if let Some(kvdb_core::recipes::ElectionEvent::Leader { token }) = campaign.next().await.transpose()? {
            break token;
        }
    };
    if let Some(fence) = campaign.fence() {
        client.hold(("election", 1), &fence, token, || campaign.valid_until().or(campaign.reserved_until())).await;
    }
    campaign.resign().await
}

async fn produce(client: &Client) -> Result<()> {
    sleep(up_to(4)).await;
    let job = client.ledger.unique();
    client.queue.put(job.clone()).await?;
    client.ledger.jobs.borrow_mut().push(job);
    Ok(())
}

async fn work(client: &Client) -> Result<()> {
    let job = impatiently(client.queue.next()).await?;
    let name = String::from_utf8_lossy(&job.value).into_owned();
    client.ledger.note(client.name, format_args!("got job {name}, try {}", job.attempt));
    sleep(up_to(1)).await;
    match within(0..12) {
        0 if !client.ledger.is_ending.get() => job.fail(),
        1 => job.give_back().await?,
        _ => job.finish_with([txn::put(format!("done/{name}/{}", client.ledger.unique()), "")]).await?,
    }
    Ok(())
}

async fn transfer(client: &Client) -> Result<()> {
    let (from, transfers) = (within(0..ACCOUNTS.len()), &client.ledger.transfers);
    transfers.update(|(least, most)| (least, most + 1));
    let sum = client.kv.transact(async |tx| {
        let mut sum = 0;
        for (index, account) in ACCOUNTS.into_iter().enumerate() {
            let balance = tx.get_value::<i64>(account).await?.unwrap_or(0);
            tx.put_value(account, &(balance + if index == from { -2 } else { 1 }))?;
            sum += balance;
        }
        let count = tx.get_value::<u64>("transfers").await?.unwrap_or(0);
        tx.put_value("transfers", &(count + 1))?;
        Ok(sum)
    });
    match sum.await {
        Ok(sum) => {
            assert_eq!(sum, 0, "a transaction was committed after it had read half of another one");
            transfers.update(|(least, most)| (least + 1, most));
            Ok(())
        }
        Err(error) => {
            let is_undone = error.retry() != Retry::Ambiguous && error != ErrorKind::Closed;
            transfers.update(|(least, most)| (least, most - u64::from(is_undone)));
            Err(error)
        }
    }
}

async fn write(client: &Client) -> Result<()> {
    for _ in 0..within(1..4) {
        let (key, value) = (format!("watched/{}", within(0..4)), client.ledger.unique());
        if one_in(4) {
            client
                .kv
                .delete(&key)
                .await
                .map(drop)
                .or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })?;
        } else {
            let revision = client.kv.put(&key, value.clone()).await?.modified_index;
            client.ledger.writes.borrow_mut().push(Written { revision, key, value });
        }
    }
    Ok(())
}

/// Follows the watched keys. Only a crash ends it.
async fn watch(client: &Client) -> Result<()> {
    let Client { name, kv, ledger, .. } = client;
    let mut watch = kv.watch_tree("watched").current().on_gap(OnGap::Resync).await?;
    ledger.views.borrow_mut().insert(name, View::default());
    let mut delivered = BTreeSet::new();
    loop {
        let event = watch.next().await.expect("the watch ended without an error");
        let event = event.inspect_err(|error| assert_eq!(*error, ErrorKind::Closed, "the watch ended: {error}"))?;
        ledger.succeeded.borrow_mut().insert((name, "watch"), Instant::now());
        let mut views = ledger.views.borrow_mut();
        let view = views.get_mut(name).unwrap();
        match event {
            Event::Put(pair) => {
                let put = Written { revision: pair.modified_index, value: pair.text().unwrap().into(), key: pair.key };
                ledger.note(name, format_args!("saw {put:?}"));
                let is_older = |(key, revision): &(String, Revision)| *key != put.key || *revision < put.revision;
                assert!(!ledger.is_durable || delivered.iter().all(is_older), "{put:?} came twice or too late");
                delivered.insert((put.key.clone(), put.revision));
                view.values.insert(put.key.clone(), put.value.clone());
                view.puts.push(put);
            }
            Event::Delete(pair) | Event::Expire(pair) => {
                ledger.note(name, format_args!("saw the deletion of {}", pair.key));
                assert!(view.values.remove(&pair.key).is_some(), "{} was deleted, but did not exist", pair.key);
            }
            Event::Synced(revision) | Event::Resynced { revision, complete: false } => {
                ledger.note(name, format_args!("is in sync at {revision}"));
                (view.since, view.puts) = (Some(revision), Vec::new());
            }
            Event::Progress(_) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
}
