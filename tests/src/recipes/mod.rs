//! Tests the recipes (contract chapter 13).

mod election;
mod election_watch;
mod foreign_keys;
mod job_life;
mod kept_lease;
mod lifecycle;
mod limits;
mod lock_manager;
mod membership;
mod once;
mod operator_calls;
mod persistent;
mod persistent_conflicts;
mod persistent_faults;
mod prefix;
mod prefix_faults;
mod queue;
pub mod queue_commands;
pub mod queue_costs;
mod queue_operator;
mod queue_transactions;
mod queue_workers;
mod rw_lock;
mod semaphore;
mod shards;
mod temp_key;
mod value;
mod waiting;

use std::time::Duration;

use kvdb_core::Capabilities;
use kvdb_testsuite::help::eventually;
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof};

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[foreign_keys::TESTS, TESTS];

tests! {
    EveryStore {
        "8.15 the list of locks and a break pass the wrappers", needs(LEASES) => operator_calls::wrappers_see_the_inspector;
        "13.21 a move that does not fit into a transaction is done in parts" => operator_calls::a_large_move_copies_first;
        "13.3 temp_key exists on return, is kept alive and is restored", needs(LEASES) => temp_key::stays;
        "13.7 ready() returns the put pair, and the key outlives its TTL", needs(LEASES), tags(TimingInSoak) => persistent::ready;
        "13.8 the first state always comes, even an empty one" => prefix::first;
        "13.9 a condition that holds already returns its pair at once" => waiting::holds_already;
        "13.10 managed locks take turns, show the manager's value, and unlock is idempotent", needs(LEASES) => lock_manager::takes_turns;
        "13.14 readers hold it together, a writer alone, and tokens rise", needs(LEASES) => rw_lock::together_or_alone;
        "13.15 never more holders than permits, and tokens rise", needs(LEASES) => semaphore::never_more;
        "13.17 a kept lease outlives its TTL and ends with its owner", needs(LEASES), tags(TimingInSoak) => kept_lease::stays;
        "13.18 each new value comes, also after a bad one" => value::changes;
        "13.22 one of several callers runs the work, and a job that is done costs one read", needs(LEASES) => once::one_of_several;
        "13.22 a waiter takes over after an error, and results are written with the record", needs(LEASES) => once::after_an_error;
        "13.23 a job is added only if the fence and the conditions hold", needs(LEASES) => queue_transactions::fenced;
        "13.25 13.24 members share the shards evenly, one owner at a time", needs(LEASES) => shards::balance;
        "13.24 the work of a broken shard is dropped, and its fence refuses", needs(LEASES) => shards::broken;
        "13.26 a shard drains under its fence before the next owner starts", needs(LEASES) => shards::drains;
        "13.27 routers see the owners, and another number of shards is refused", needs(LEASES) => shards::routers;
        "13.16 a failure marks a job, and the last one puts it aside with its reason", needs(LEASES) => queue::last_failure;
        "13.28 work holds a lock under the id of its replica", needs(LEASES) => lifecycle::holds_a_lock;
        "13.32 a leader announces its address, and campaigns again if its work returns early", needs(LEASES) => lifecycle::leads_again;
        "13.33 the number of a periodic job is the start of its period", needs(LEASES) => lifecycle::numbers_periods;
        "13.39 a first tick survives a restart, and its record has the next one", needs(LEASES) => lifecycle::first_tick;
        "13.34 a job that fails after the stop keeps its attempt", needs(LEASES) => lifecycle::gives_back;
        "13.30 at a stop, work drains under its fence, and another replica takes over", needs(LEASES) => lifecycle::drains;
        "13.35 two calls share a backlog, and each job runs once", needs(LEASES) => queue_workers::share_a_backlog;
        "13.35 jobs of the largest size fit into batches, also when they are due or retried", needs(LEASES) => @alone queue_workers::largest_jobs;
        "13.36 a delayed job waits for its time, and is counted", needs(LEASES) => queue_workers::delays;
        "13.16 a job that an import has doubled runs once", needs(LEASES) => queue_workers::second_copies;
        "13.38 the jobs of each state are listed in due order, with their last failures", needs(LEASES) => queue_operator::lists;
        "13.38 a retrying or scheduled job is made due with its attempts", needs(LEASES) => queue_operator::makes_due;
        "13.37 a job can be cancelled unless it runs", needs(LEASES) => queue_workers::cancels;
        "13.34 a failed job goes behind the due ones, and a snooze is no attempt", needs(LEASES) => queue_workers::retries;
        "13.42 a key has one job, and every ending frees it", needs(LEASES) => job_life::one_job_for_a_key;
        "13.42 a duplicate in a transaction leaves the other writes", needs(LEASES) => job_life::key_in_a_transaction;
        "13.42 13.43 a bad key or result is refused, and loses nothing", needs(LEASES) => job_life::bad_input;
        "13.43 every ending is awaited, and leaves its record", needs(LEASES) => job_life::records;
        "13.43 a worker deletes the records whose period is over", needs(LEASES) => job_life::records_expire;
        "13.44 a running job is cancelled, and frees its slot", needs(LEASES) => job_life::cancels_a_running_job;
        "13.45 a pause lets jobs finish, and none start", needs(LEASES) => job_life::pauses;
        "13.46 jobs run by priority, also after a retry or a delay", needs(LEASES) => job_life::priorities;
        "13.47 two workers keep each group within its limit, and leave no key", needs(LEASES) => limits::groups_stay_within_their_limit;
        "13.47 every ending lets the oldest blocked job start", needs(LEASES) => limits::every_ending_frees_the_slot;
        "13.47 a raised limit applies at once, and no limit takes any job", needs(LEASES) => limits::changed_limits;
        "13.47 any text is a group, and a job of the largest size can be blocked", needs(LEASES) => @alone limits::any_group;
        "13.47 a group works again after its keys were copied", needs(LEASES) => limits::copied_groups;
        "13.48 handles share a rate limit, and its burst" => limits::shared_rate;
        "13.48 a worker chooses its job once it has a permit", needs(LEASES) => limits::throttled_queue;
        "13.49 missed periods are skipped", needs(LEASES) => limits::missed_periods;
        "13.50 only PostgreSQL has an inbox, and a queue works without it", needs(LEASES) => limits::empty_inbox;
        "13.29 work that fails or panics is reported and retried", needs(LEASES) => lifecycle::retries;
        "13.31 a refusal that passes does not repeat finished work", needs(LEASES) => lifecycle::records_after_a_refusal;
    }
    EachKind {
        "13.24 a dropped call drops its work and frees its shards", needs(LEASES) => shards::dropped;
        "13.24 closing the handle ends the call and the watch of the owners", needs(LEASES) => shards::closed;
        "13.24 it works in the lock layout of etcd's own clients", needs(LEASES|ETCD_LOCKS) => shards::etcd_layout;
        "13.25 sets and locks with similar names do not mix", needs(LEASES) => shards::neighbours;
        "13.27 bad names and numbers are refused at once", needs(LEASES) => shards::refused;
        "13.27 the shard of a key is fixed and even" => shards::keys;
        "8.14 locks are listed with holders and waiters, and a break removes one holder", needs(LEASES) => operator_calls::locks_are_listed_and_broken;
        "8.14 a break removes the key of the Go library, too", needs(LEASES|PORTWORX_LOCKS) => operator_calls::the_key_of_the_go_library_is_broken_too;
        "13.21 a small move is one step, and overwrites only if asked" => operator_calls::a_small_move_is_one_step;
        "13.3 temp_key is deleted with its handle", needs(LEASES) => temp_key::goes_with_its_handle;
        "13.7 after close the key is gone, and a second close is Ok", needs(LEASES) => persistent::close;
        "13.7 a dropped one is given up in the background", needs(LEASES) => persistent::dropped;
        "13.7 a closed handle closes it", needs(LEASES) => persistent::handle_closed;
        "13.7 the latest value wins", needs(LEASES) => persistent::latest_wins;
        "13.7 keys, values and TTLs out of bounds are refused at once", needs(LEASES) => persistent::refused;
        "13.7 unsupported: a persistent lease without leases", lacks(LEASES) => persistent::unsupported;
        "13.7 it heals deletion, overwrite and the loss of its lease", needs(LEASES) => persistent::heals;
        "13.7 every state is reported", needs(LEASES) => persistent::states;
        "13.7 set_value does not block while the store is out of reach", needs(LEASES) => persistent_faults::set_while_away;
        "13.7 it heals a partition longer than the TTL", needs(LEASES), tags(Timing) => persistent_faults::partition;
        "13.7 a key put right after a restart is held by the new lease", needs(LEASES|DURABLE), tags(Timing) => persistent_faults::restart;
        "13.7 close reports that the store cannot be reached, and the key is still deleted", needs(LEASES), tags(Timing) => persistent_faults::close_while_away;
        "13.7 a lost reply to the put is made up for", needs(LEASES) => persistent_faults::lost_reply;
        "13.7 with Yield it keeps another's value, and takes the key later", needs(LEASES) => persistent_conflicts::yields;
        "13.7 its own lost lease is not a conflict", needs(LEASES|SHARED_LEASES), tags(Timing) => persistent_conflicts::own_lost_lease;
        "13.7 failing, it leaves another's value alone and says so", needs(LEASES) => persistent_conflicts::fails;
        "13.7 claiming, it leaves a living owner's key alone and takes a dead one's once it is gone", needs(LEASES), tags(Timing) => persistent_conflicts::claims;
        "13.7 claiming, it takes a dead owner's key also if a failover has restarted the lease", needs(LEASES|LEASE_INFO), tags(Timing) => persistent_conflicts::claims_after_failover;
        "13.7 taking over, it replaces the key once and does not fight for it", needs(LEASES) => persistent_conflicts::takes_over;
        "13.7 it heals a restart of the servers", needs(LEASES|DURABLE|SHARED) => persistent_faults::servers_restart;
        "13.8 a record that does not decode is listed, and the one before is not kept" => prefix::bad_records;
        "13.8 every change comes, deletions by the raw key" => prefix::changes;
        "13.8 it ends only by close, drop or a typed error" => prefix::ends;
        "13.8 a slow reader sees the newest, and little is kept for it" => prefix_faults::slow_reader;
        "13.8 after a gap the state is right and says resynced" => prefix_faults::resynced;
        "13.8 it reconnects, and begins before the store is in reach" => prefix_faults::reconnects;
        "13.8 a state shows whole transactions" => prefix_faults::whole_transactions;
        "13.9 a wait ends with the write that makes its condition true" => waiting::comes_later;
        "13.9 it reconnects and finds what happened meanwhile" => waiting::reconnects;
        "13.9 no false success when the handle is closed" => waiting::no_false_success;
        "13.9 a wait can have a time limit, and a dropped wait leaves nothing" => waiting::bounded_and_dropped;
        "13.10 a second lock object of one manager and name gets LockHeld", needs(LEASES) => lock_manager::one_owner;
        "13.10 the loss of a managed lock is reported before the key is deleted", needs(LEASES) => lock_manager::delivered_before;
        "13.10 the loss of a managed lock is detected by the store, the deadline and a close", needs(LEASES), tags(Timing) => lock_manager::loss;
        "13.10 a managed lock that is given up leaves nothing behind", needs(LEASES) => lock_manager::gives_up;
        "13.10 a member is visible when join returns and gone when leave does", needs(LEASES) => membership::join_and_leave;
        "13.10 groups do not share members, and an id is one segment", needs(LEASES) => membership::apart;
        "13.10 the key of a group's folder is not a member", needs(LEASES) => membership::folder_key;
        "13.10 a loss is reported before anything is done about it", needs(LEASES) => membership::lost_before_healing;
        "13.10 a watch of a group begins with its present members", needs(LEASES) => membership::watched;
        "13.13 events come in order, and resigning hands over", needs(LEASES) => election::hands_over;
        "13.13 the work of the leader runs again after a loss, until it ends by itself", needs(LEASES) => election::work_of_the_leader;
        "13.13 never two leaders, and tokens rise", needs(LEASES) => election::never_two;
        "13.13 the loss is reported before it campaigns again, and the fence refuses", needs(LEASES) => election::loss;
        "13.13 a closed handle ends its campaigns", needs(LEASES) => election::closed;
        "13.13 a candidate that resigns is gone on return, a dropped one soon after", needs(LEASES) => election::leaves;
        "13.13 a campaign waits for a store that is out of reach", needs(LEASES), tags(Timing) => election::out_of_reach;
        "13.13 names, values and TTLs out of bounds are refused", needs(LEASES) => election::refused;
        "13.13 unsupported: elections without leases", lacks(LEASES) => election::unsupported;
        "13.13 an observer gets the leader, or that there is none", needs(LEASES) => election_watch::leader_and_none;
        "13.13 an observer sends no requests while the leader stays", needs(LEASES) => election_watch::no_polling;
        "13.13 an observer goes on when its watch breaks", needs(LEASES) => election_watch::breaks;
        "13.14 first come, first served: a reader behind a waiting writer waits", needs(LEASES) => rw_lock::first_come_first_served;
        "13.14 waiters do not poll, and one release wakes those that wait for it", needs(LEASES) => rw_lock::no_polling;
        "13.14 a call dropped at any await blocks nobody", needs(LEASES) => rw_lock::dropped_at_any_await;
        "13.14 a try returns at once", needs(LEASES) => rw_lock::tries;
        "13.14 a plain lock with the same name counts as a writer", needs(LEASES) => rw_lock::plain_lock;
        "13.14 fences of readers and writers refuse once they are lost", needs(LEASES) => rw_lock::fences;
        "13.15 permits are handed over in order, one by one and without polling", needs(LEASES) => semaphore::no_polling;
        "13.15 permits are handed over without history and with broken watches", needs(LEASES) => semaphore::forgetful;
        "13.15 a call dropped at any await blocks nobody", needs(LEASES) => semaphore::dropped_at_any_await;
        "13.15 a name with another number of permits or kind of lock is refused", needs(LEASES) => semaphore::one_meaning;
        "13.15 the fence of a lost permit is refused while others hold theirs", needs(LEASES) => semaphore::fences;
        "13.16 jobs come in order, and one that is given back comes first", needs(LEASES) => queue::in_order;
        "13.16 jobs that come back among many claimed ones come first", needs(LEASES) => queue::back_among_many;
        "13.16 a worker keeps the order after others have done a part of the backlog", needs(LEASES) => queue::after_others;
        "13.16 clones that ask at once get different jobs", needs(LEASES) => queue::clones;
        "13.16 a job is with one worker at a time and is done once", needs(LEASES) => queue::one_worker_at_a_time;
        "13.16 a worker that does not poll its call does not block the others", needs(LEASES) => queue::not_polled;
        "13.16 queues are found, and their jobs counted", needs(LEASES) => operator_calls::queues_are_found_and_counted;
        "13.16 a claim without a lease counts as expired", needs(LEASES) => queue::restored_claim;
        "13.16 a failed job keeps its delay when its worker closes", needs(SHARED_LEASES) => queue::delay_after_close;
        "13.16 few jobs pass a revived one although many workers share the queue", needs(LEASES), tags(Timing) => queue::revived_among_many_workers;
        "13.16 a worker that asks alone after contention gets the first job", needs(LEASES) => queue::alone_after_contention;
        "13.16 a call dropped at any await keeps no job", needs(LEASES), tags(Timing) => queue::dropped_at_any_await;
        "13.18 a live value is the last good one" => value::live;
        "13.18 after an outage the present value comes, if it is new" => value::reconnects;
        "13.22 a waiter takes over after a panic and after a dropped call", needs(LEASES) => once::after_a_panic_or_a_drop;
        "13.22 a waiter does not wait for the work of a higher number", needs(LEASES) => once::low_number;
        "13.22 a caller can decline to wait", needs(LEASES) => once::declines;
        "13.22 the record can be read, reset and written by hand", needs(LEASES) => once::record;
        "13.22 a reset during the work does not lower the record", needs(LEASES) => once::reset_during_the_work;
        "13.22 a lost reply to the record is settled by reading", needs(LEASES) => once::lost_reply;
        "13.22 after finish_with the call needs the store no more", needs(LEASES) => once::finished;
        "13.22 it works in the lock layout of etcd's own clients", needs(LEASES|ETCD_LOCKS) => once::etcd_layout;
        "13.22 it works in the lock layout of portworx/kvdb", needs(LEASES|PORTWORX_LOCKS) => once::portworx_layout;
        "13.23 a job is added once in run_transaction and in finish_with", needs(LEASES) => queue_transactions::in_other_transactions;
        "13.23 a worker gets a job that was committed after later ones", needs(LEASES) => queue_transactions::committed_late;
    }
    Simulator {
        "13.7 the loss of the lease is detected by the local deadline", needs(LEASES) => persistent_faults::local_deadline;
        "13.7 two owners that restore one key do not keep the store busy", needs(LEASES) => persistent_conflicts::fight;
        "13.10 a dead member is gone within TTL and slack, and comes back later", needs(LEASES) => membership::dead_member;
        "13.13 a dead leader makes way within TTL and slack, and campaigns again", needs(LEASES) => election::dead_leader;
        "13.14 a dead reader or writer frees it within TTL and slack", needs(LEASES) => rw_lock::frees_itself;
        "13.15 a dead holder's permit goes to the next within TTL and slack", needs(LEASES) => semaphore::frees_itself;
        "13.16 the job of a dead worker goes to another one, and its fence refuses", needs(LEASES) => queue::dead_worker;
        "13.16 a worker that waits for long is not reported as a lock that is held for too long", needs(LEASES) => queue::waits_for_long;
        "13.16 a job that nobody finishes is put aside and can be revived", needs(LEASES) => queue::dead_letters;
        "13.17 the loss of a kept lease is reported", needs(LEASES) => kept_lease::lost;
        "13.17 a lease that was granted after an outage is not lost", needs(LEASES) => kept_lease::granted_after_an_outage;
        "13.22 a runner that is cut off returns LockLost, and a waiter takes over", needs(LEASES) => once::cut_runner;
        "13.22 results whose reply was lost are in doubt if the record was replaced", needs(LEASES|NATIVE_TXN) => once::in_doubt;
        "13.22 3.3 a job that is done is skipped on a store whose plain reads are old", needs(LEASES) => once::stale_reads;
        "13.22 a number that is skipped for a higher one is logged", needs(LEASES) => once::warns;
        "13.24 work that is cut off is dropped without a drain, and its member joins again", needs(LEASES) => shards::cut;
        "13.24 7.6 a shard that is broken before the watch has shown it is dropped and taken again", needs(LEASES) => shards::broken_unseen;
        "13.24 a clone of a shard shows the loss, also if the call is not polled", needs(LEASES) => shards::lost_while_not_polled;
        "13.26 a drain that is cut short by an error is no graceful stop", needs(LEASES) => shards::closed_in_a_drain;
        "13.24 the locks of a crashed member are listed as shards until they are free", needs(LEASES) => shards::listed_after_a_crash;
        "13.24 an idle member has one lease and one watch, and does not poll", needs(LEASES) => shards::idle;
        "13.25 a stuck member keeps no free shard from the others", needs(LEASES) => shards::stuck;
        "13.26 work that ends early is reported and starts again after a pause", needs(LEASES) => shards::failures;
        "13.26 work is dropped at the end of the drain time", needs(LEASES) => shards::overrun;
        "13.29 lost work is dropped, and starts again", needs(LEASES) => lifecycle::loses;
        "13.31 a wrong configuration fails at the start", needs(LEASES) => lifecycle::misconfigured;
        "13.31 a refusal that can pass does not end the call", needs(LEASES) => lifecycle::outlasts_refusals;
    }
}

/// Returns how often a waiter reads the store before it waits. It reads the queue unless entering has returned it, and
/// the changes before its watch unless the watch begins in the past.
pub(super) fn looks(ctx: &Ctx) -> usize {
    let delivered = [Capabilities::NATIVE_TXN, Capabilities::WATCH_RESUME];
    delivered.into_iter().filter(|capability| !ctx.has(*capability)).count()
}

/// Waits until the handle has made no call for 1.5 s, which never happens if its waiters poll. A waiter may read once more after it
/// has opened a watch. This is about time, so it sleeps.
pub(super) async fn until_quiet(tap: &Tap) -> Proof {
    let calls = || tap.record.reads() + tap.record.commits();
    let is_quiet = async || {
        let before = calls();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        Ok(calls() == before)
    };
    eventually("no call is made while nothing happens", is_quiet).await
}
