//! Seeded workloads for keys that live as long as their owner: persistent leases, kept leases and groups
//! (contract 13.7, 13.10, 13.17).

use std::time::Duration;

use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_recipes::{Membership, OnConflict, PersistentLease, PersistentLeaseOptions, PersistentState};
use tokio::time::{Instant, sleep, timeout};

use crate::destructive_faults::Stamp;
use crate::holders::{HoldRequest, Holding};
use crate::ledger::{Ledger, Phase};
use crate::workloads::{CLIENTS, Client, Kind, ROUND_TRIPS, Subject, Task, delete, impatiently, one_in, up_to};

/// The default TTL of a persistent lease. Every profile grants it.
const TTL: Duration = Duration::from_secs(10);

pub(crate) const KEYS: Subject = Subject {
    tasks: &[
        Task { name: "persistent lease", kind: Kind::Rounds, round: |client| Box::pin(persistent_lease(client)) },
        Task { name: "claim", kind: Kind::Rounds, round: |client| Box::pin(claim(client)) },
        Task { name: "kept lease", kind: Kind::Standing, round: |client| Box::pin(kept_lease(client)) },
    ],
    at_the_end: |ledger| Box::pin(only_open_leases_have_keys(ledger)),
    after_the_crash: |ledger| Box::pin(keys_expire(ledger, "leased")),
};

pub(crate) const GROUP: Subject = Subject {
    tasks: &[
        Task { name: "visit", kind: Kind::Rounds, round: |client| Box::pin(visit(client)) },
        Task { name: "member", kind: Kind::Standing, round: |client| Box::pin(member(client)) },
        Task { name: "watch members", kind: Kind::Standing, round: |client| Box::pin(watch_members(client)) },
    ],
    at_the_end: |ledger| Box::pin(only_the_clients_are_members(ledger)),
    after_the_crash: |ledger| Box::pin(keys_expire(ledger, "group")),
};

async fn value_of(ledger: &Ledger, key: &str) -> Result<Option<String>> {
    Ok(ledger.witness.get(key).await?.map(|pair| pair.text().unwrap().to_owned()))
}

/// Checks that a key is gone after its owner has closed it, unless the store has lost writes since `closing`.
async fn check_gone(ledger: &Ledger, key: &str, closing: Instant) -> Result<()> {
    let Some(pair) = ledger.witness.get(key).await? else { return Ok(()) };
    assert!(ledger.damage.losses_since(closing) > 0, "{key} is closed, but exists since {}", pair.modified_index);
    Ok(())
}

/// The owner changes its value while the witness deletes and overwrites the key.
async fn persistent_lease(client: &Client) -> Result<()> {
    let Client { kv, ledger, .. } = client;
    let key = format!("leased/persistent/{}", ledger.unique());
    let mut latest = "first".to_owned();
    let lease = PersistentLease::new(kv, &key, latest.clone(), PersistentLeaseOptions::default()).await?;
    if impatiently(lease.ready()).await.is_ok() {
        for _ in 0..within(0..4) {
            match within(0..4) {
                0 => delete(&ledger.witness, &key).await?,
                1 => drop(ledger.witness.put(&key, "of the witness").await?),
                _ => {
                    latest = ledger.unique().to_string();
                    lease.set_value(latest.clone())?;
                }
            }
            sleep(if one_in(2) { up_to(4) } else { Duration::ZERO }).await;
        }
        // If the key is never restored, this round never succeeds.
        while value_of(ledger, &key).await?.as_ref() != Some(&latest) {
            sleep(Duration::from_secs(2)).await;
        }
    }
    let closing = Instant::now();
    lease.close().await?;
    check_gone(ledger, &key, closing).await
}

/// With `Claim`, one owner at a time is `Present`.
async fn claim(client: &Client) -> Result<()> {
    let request = HoldRequest::claim("leased/claimed");
    let options = PersistentLeaseOptions::default().on_conflict(OnConflict::Claim);
    let lease = PersistentLease::new(&client.kv, &request.name, client.id.client, options).await?;
    let pair = match lease.ready().await {
        Err(error) if error == ErrorKind::AlreadyExists => return Ok(()),
        ready => ready?,
    };
    if lease.state() == PersistentState::Present {
        let _holding = Holding::until_dropped(client, request, pair.modified_index);
        let _ = timeout(client.time_of_work(), lease.changed(PersistentState::Present)).await;
    }
    lease.close().await
}

/// Keeps a key until `lost()` resolves. So a loss that is never reported shows at the end.
async fn kept_lease(client: &Client) -> Result<()> {
    let Client { kv, ledger, id, .. } = client;
    let key = format!("leased/kept/{}", ledger.unique());
    let began = Instant::now();
    let lease = kv.lease(TTL).keep_alive().await?;
    let revision = kv.put(&key, id.client).lease(&lease).await?.modified_index;
    let put = Stamp { began, revision };
    while ledger.before_checks(timeout(Duration::from_secs(5), lease.lost())).await.is_some() {
        let exists = value_of(ledger, &key).await?.is_some();
        if lease.is_lost() {
            assert!(timeout(ROUND_TRIPS, lease.lost()).await.is_ok(), "the lease is lost, but lost() does not resolve");
            return Ok(());
        }
        if !exists && ledger.damage.may_have_lost(put) {
            return Ok(());
        }
        assert!(
            exists || ledger.damage.has_ended_leases(id.client, began),
            "{key} has expired before its lease was lost"
        );
    }
    assert!(value_of(ledger, &key).await?.is_some(), "{key} is gone, but lost() does not resolve");
    client.stay().await
}

async fn only_open_leases_have_keys(ledger: &Ledger) -> Result<()> {
    let pairs = ledger.witness.list("leased").await?;
    let mut owners: Vec<_> = pairs.iter().filter(|pair| pair.lease.is_some()).filter_map(KvPair::text).collect();
    owners.sort_unstable();
    assert_eq!(owners, CLIENTS, "each client has one kept lease, and all other leases have ended");
    Ok(())
}

async fn keys_expire(ledger: &Ledger, directory: &str) -> Result<()> {
    sleep(TTL + ledger.witness.limits().ttl_slack + ROUND_TRIPS).await;
    let left = ledger.witness.list(directory).await?.into_iter().find(|pair| pair.lease.is_some());
    assert_eq!(left.map(|pair| pair.key), None, "a key has outlived its TTL and the slack");
    Ok(())
}

/// Joins the group for a short time.
async fn visit(client: &Client) -> Result<()> {
    let Client { kv, ledger, id, .. } = client;
    let name = ledger.unique().to_string();
    let key = format!("group/{name}");
    let began = Instant::now();
    let group = Membership::new(kv, "group");
    let member = impatiently(group.join(Some(name), "visitor", PersistentLeaseOptions::default())).await?;
    let revision = member.ready().await?.modified_index;
    let is_visible = value_of(ledger, &key).await?.is_some();
    // A member whose lease has expired meanwhile is not `Present`, or has written its key again.
    if !is_visible && member.state() == PersistentState::Present && member.ready().await?.modified_index == revision {
        let damage = &ledger.damage;
        let is_hit = damage.has_ended_leases(id.client, began) || damage.may_have_lost(Stamp { began, revision });
        assert!(is_hit, "{key} has joined, but is not visible");
    }
    sleep(client.time_of_work()).await;
    let closing = Instant::now();
    member.leave().await?;
    check_gone(ledger, &key, closing).await
}

/// Stays in the group, and changes its data during the faults.
async fn member(client: &Client) -> Result<()> {
    let Client { kv, ledger, id, .. } = client;
    let mut latest = "first".to_owned();
    let group = Membership::new(kv, "group");
    let member = group.join(Some(id.client.to_owned()), latest.clone(), PersistentLeaseOptions::default()).await?;
    while !ledger.has_reached(Phase::Recovery) {
        latest = ledger.unique().to_string();
        member.set_data(latest.clone())?;
        sleep(up_to(20)).await;
    }
    ledger.until(Phase::Checks).await;
    let data = value_of(ledger, &format!("group/{}", id.client)).await?;
    assert_eq!(data, Some(latest), "the group does not have the latest data of {}", id.client);
    assert_eq!(member.state(), PersistentState::Present);
    client.stay().await
}

async fn watch_members(client: &Client) -> Result<()> {
    let Client { kv, ledger, id, .. } = client;
    let mut watch = Membership::new(kv, "group").watch()?;
    let mut last = None;
    while let Some(members) = ledger.before_checks(watch.next()).await {
        last = Some(members.expect("the watch has ended").unwrap_or_else(|error| panic!("the watch ended: {error}")));
    }
    let members = Membership::new(&ledger.witness, "group").members().await?;
    assert_eq!(last, Some(members), "the watch of {} does not show the group", id.client);
    client.stay().await
}

async fn only_the_clients_are_members(ledger: &Ledger) -> Result<()> {
    let members = Membership::new(&ledger.witness, "group").members().await?;
    assert_eq!(Vec::from_iter(members.iter().map(|member| &member.id)), CLIENTS);
    Ok(())
}
