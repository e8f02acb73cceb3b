//! Seeded workloads that run transactions (contract 4.5, 4.7, 4.8) and check them through a mirror.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::future::join;
use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use tokio::time::Instant;

use crate::destructive_faults::Stamp;
use crate::ledger::Ledger;
use crate::watches::{COPY, check_the_copy, mirror};
use crate::workloads::{Client, Kind, NO_CHECK, Subject, Task};

const ACCOUNTS: [&str; 3] = ["accounts/a", "accounts/b", "accounts/c"];

const COUNTERS: [&str; 3] = ["counters/a", "counters/b", "counters/c"];

pub(crate) const TRANSFERS: Subject = Subject {
    tasks: &[
        Task { name: "transfer", kind: Kind::Rounds, round: |client| Box::pin(transfer(client)) },
        Task { name: "mirror accounts", kind: Kind::Background, round: |client| Box::pin(mirror(client, "accounts")) },
    ],
    at_the_end: |ledger| Box::pin(each_transfer_counts_once(ledger)),
    after_the_crash: NO_CHECK,
};

pub(crate) const TICKETS: Subject = Subject {
    tasks: &[Task { name: "draw tickets", kind: Kind::Rounds, round: |client| Box::pin(draw_tickets(client)) }],
    at_the_end: NO_CHECK,
    after_the_crash: NO_CHECK,
};

#[derive(Debug, Default)]
pub(crate) struct Commits {
    /// The transfers that were acknowledged.
    transfers: RefCell<Vec<Stamp>>,
    /// How many transfers may have been committed.
    most_transfers: Cell<usize>,
    /// The commits that have drawn each ticket.
    tickets: RefCell<BTreeMap<u64, Vec<Stamp>>>,
}

async fn transfer(client: &Client) -> Result<()> {
    let ledger = &client.ledger;
    let from = within(0..ACCOUNTS.len());
    let began = Instant::now();
    ledger.commits.most_transfers.update(|most| most + 1);
    let sum = client.kv.run_transaction(async |tx| {
        let mut sum = 0;
        for (index, account) in ACCOUNTS.into_iter().enumerate() {
            let balance = tx.get_value::<i64>(account).await?.unwrap_or(0);
            tx.put_value(account, &(balance + if index == from { -2 } else { 1 }))?;
            sum += balance;
        }
        let count = tx.get_value::<usize>("transfers").await?.unwrap_or(0);
        tx.put_value("transfers", &(count + 1))?;
        Ok::<_, kvdb_core::Error>(sum)
    });
    let sum = sum.await.inspect_err(|error| {
        ledger.commits.most_transfers.update(|most| most - usize::from(error.retry() != Retry::Ambiguous));
    })?;
    assert_eq!(sum, 0, "a transaction was committed after it had read half of another one");
    let stamp = ledger.stamp(began).await;
    ledger.commits.transfers.borrow_mut().push(stamp);
    assert_eq!(sum_of(ledger, &format!("{COPY}/accounts")).await?, 0, "a mirror has written half of a transaction");
    Ok(())
}

async fn sum_of(ledger: &Ledger, directory: &str) -> Result<i64> {
    ledger.witness.list(directory).await?.iter().map(KvPair::json::<i64>).sum()
}

async fn each_transfer_counts_once(ledger: &Ledger) -> Result<()> {
    assert_eq!(sum_of(ledger, "accounts").await?, 0, "the sum of the accounts has changed");
    let count = ledger.witness.get_value::<usize>("transfers").await?.unwrap_or(0);
    let least =
        ledger.commits.transfers.borrow().iter().filter(|commit| !ledger.damage.may_have_lost(**commit)).count();
    let most = ledger.commits.most_transfers.get();
    assert!((least..=most).contains(&count), "{count} transfers, not {least} to {most}");
    check_the_copy(ledger, "accounts").await
}

/// Two calls on one handle run at the same time. If they write different counters, only their reads conflict.
async fn draw_tickets(client: &Client) -> Result<()> {
    let (one, other) = join(draw_ticket(client), draw_ticket(client)).await;
    one.and(other)
}

/// Reads all counters, and sets one of them above the highest. In a serial order, each commit has another number.
async fn draw_ticket(client: &Client) -> Result<()> {
    let ledger = &client.ledger;
    let written = COUNTERS[within(0..COUNTERS.len())];
    let began = Instant::now();
    let ticket = client.kv.run_transaction(async |tx| {
        let mut highest = 0;
        for counter in COUNTERS {
            highest = tx.get_value::<u64>(counter).await?.unwrap_or(0).max(highest);
        }
        tx.put_value(written, &(highest + 1))?;
        Ok::<_, kvdb_core::Error>(highest + 1)
    });
    let ticket = ticket.await?;
    client.note(format_args!("drew the ticket {ticket}"));
    let stamp = ledger.stamp(began).await;
    let mut tickets = ledger.commits.tickets.borrow_mut();
    let commits = tickets.entry(ticket).or_default();
    commits.push(stamp);
    let kept = commits.iter().filter(|commit| !ledger.damage.may_have_lost(**commit)).count();
    assert!(kept <= 1, "two transactions drew the ticket {ticket}: a key that one had read was changed");
    Ok(())
}
