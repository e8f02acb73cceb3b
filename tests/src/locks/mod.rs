//! Tests locks (contract chapter 8).

mod calls;
mod cancellation;
#[cfg(feature = "consul")]
pub(crate) mod consul_interop;
#[cfg(feature = "etcd")]
pub(crate) mod etcd_interop;
mod fatal_callback;
mod fences;
mod holder;
mod keep_alive;
mod late_enqueue;
mod layout;
mod listing;
mod lost_writes;
pub mod mutual_exclusion;
mod queue;
mod recovery;
mod release;
mod wait;

use std::time::Duration;

use kvdb_core::{Key, Scan};
use kvdb_testsuite::{Ctx, Proof};

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[TESTS, recovery::TESTS];

tests! {
    EveryStore {
        "8.1 contenders hold one at a time and tokens rise strictly", needs(LEASES) => @alone queue::one_at_a_time;
        "8.2 a lock frees itself within TTL and slack after its holder died", needs(LEASES), tags(TimingInSoak) => keep_alive::frees_itself;
        "8.3 the wait ends with LockTimeout naming the holder", needs(LEASES) => wait::names_the_holder;
        "8.4 a waiter that gives up leaves nothing behind", needs(LEASES) => cancellation::gives_up;
        "8.5 lost() resolves when the store reports the loss", needs(LEASES|SHARED_LEASES), tags(KvdbLayout) => keep_alive::lost_by_the_store;
        "8.5 lost() resolves by the local deadline before anybody else can hold the lock", needs(LEASES) => keep_alive::lost_by_deadline;
        "8.7 a second release, or one after loss, is Ok and never touches the next holder", needs(LEASES), tags(NotPortworxLayout) => release::only_ours;
        "8.8 held too long: the fatal callback once, and the lock stays", needs(LEASES), tags(TimingInSoak) => fatal_callback::too_long;
        "8.9 lock_holder returns id, since and token", needs(LEASES) => holder::reports;
        "8.10 lock names and data keys never collide", needs(LEASES) => @alone holder::apart_from_data;
        "8.11 locks of a handle share one kept-alive lease per TTL", needs(LEASES), tags(TimingInSoak) => keep_alive::one_lease;
        "8.12 unsupported: the lock layout of etcd's own clients", lacks(ETCD_LOCKS) => layout::etcd_unsupported;
        "8.13 unsupported: the lock layout of portworx/kvdb", lacks(PORTWORX_LOCKS) => layout::portworx_unsupported;
        "8.17 a released key that comes back is deleted while its lease is in use", needs(LEASES), tags(Timing) => lost_writes::release;
        "8.14 the list tells locks, elections and idle workers apart", needs(LEASES) => listing::kinds;
        "8.17 a lock call that meets its own released key gets the lock", needs(LEASES) => lost_writes::reused_id;
        "8.17 a waiter whose key was lost gets LockLost", needs(LEASES) => lost_writes::enqueue;
        "8.17 a waiter gets the lock although its watch has missed the release", needs(LEASES) => lost_writes::unseen_release;
        "8.17 a job whose end was lost comes again", needs(LEASES), tags(Timing) => lost_writes::finished_job;
        "8.17 a queue goes on when the key of a worker that waited comes back", needs(LEASES) => lost_writes::watch_lock;
    }
    EachKind {
        "8.1 first come, first served", needs(LEASES) => queue::first_come_first_served;
        "8.1 a waiter only watches its predecessor and does not poll", needs(LEASES) => queue::no_polling;
        "8.1 a free lock takes one call, and trying a held lock takes two", needs(LEASES|NATIVE_TXN), tags(KvdbLayout) => calls::counted;
        "8.1 unsupported: locks without leases", lacks(LEASES) => queue::unsupported;
        "8.2 a lock frees itself after the holder's runtime is gone", needs(LEASES) => keep_alive::runtime_gone;
        "8.2 the TTL is 16 s unless an option says otherwise", needs(LEASES) => keep_alive::default_ttl;
        "8.3 the wait is 300 s unless an option says otherwise", needs(LEASES) => wait::default_wait;
        "8.4 a call dropped at any await leaves nothing behind", needs(LEASES) => cancellation::dropped_at_any_await;
        "8.4 a dropped call whose enqueue is on its way leaves nothing behind", needs(LEASES) => cancellation::dropped_in_flight;
        "8.4 a lost reply to the enqueue is settled", needs(LEASES) => cancellation::lost_reply;
        "8.4 an enqueue that arrives after it was given up blocks nobody", needs(LEASES), tags(KvdbLayout) => late_enqueue::enqueue;
        "8.4 a waiter that loses its lease gets an error and blocks nobody", needs(LEASES) => cancellation::loses_lease;
        "8.6 tokens rise with every holder, and a stale fence refuses every write", needs(LEASES) => fences::stale;
        "8.6 the fence of a lost lock refuses, also when another process holds it", needs(LEASES) => fences::lost;
        "8.6 a fence does not hide the other conditions", needs(LEASES) => fences::with_conditions;
        "8.7 drop releases in the background", needs(LEASES) => release::by_drop;
        "8.7 a release that did not reach the store is repeated in the background", needs(LEASES) => release::made_up_for;
        "8.8 lost: the fatal callback once", needs(LEASES), tags(KvdbLayout) => fatal_callback::lost_once;
        "8.8 the fatal callback may call anything", needs(LEASES) => fatal_callback::may_call_anything;
        "8.17 a released key that comes back is found after many locks without lease_info", needs(LEASES), tags(Timing) => lost_writes::release_after_many;
        "8.14 the domains with locks inside of a domain are found", needs(LEASES) => listing::other_domains;
        "8.14 a lock is listed while its lock delay runs", needs(LEASES | SHARED_LEASES), tags(Timing) => listing::lock_delay;
    }
    Simulator {
        "8.3 a dead store returns Unavailable, not LockTimeout", needs(LEASES) => wait::dead_store;
        "8.5 valid_until() rises with the keep-alives, and nobody else holds the lock before it", needs(LEASES) => keep_alive::valid_until;
        "8.17 a released key that comes back is found among many locks", needs(LEASES), tags(Timing) => lost_writes::release_among_many;
    }
}

/// Returns how many waiters are in a lock's queue in the store, the holder included.
pub(crate) async fn queued(ctx: &Ctx, name: &str) -> Proof<usize> {
    Ok(kept(ctx, name)
        .await?
        .iter()
        .filter(|key| !is_cancel_key(key) && !key.to_string().contains("/_kvdb/hold/"))
        .count())
}

/// Returns the lock delay of a lock with this TTL.
pub(crate) async fn delay(ctx: &Ctx, ttl: Duration) -> Proof<Duration> {
    Ok(ctx.backend().await?.extras().lock_delay.map_or_default(|store| store.longest_delay()).min(ttl))
}

/// Returns the keys of a lock in the store.
async fn kept(ctx: &Ctx, name: &str) -> Proof<Vec<Key>> {
    use futures_util::StreamExt;
    let store = ctx.backend().await?;
    let mut pages = store.list(&ctx.lock_keys(name), &Scan::default());
    let mut kept = Vec::new();
    while let Some(page) = pages.next().await {
        kept.extend(page?.entries.into_iter().map(|entry| entry.key));
    }
    Ok(kept)
}

/// Whether a key of a lock is a cancel key and not a waiter.
fn is_cancel_key(key: &Key) -> bool {
    key.to_string().contains("/_kvdb/void/")
}
