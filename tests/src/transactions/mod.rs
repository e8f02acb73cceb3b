//! Tests of transactions: those that the store or the engine evaluates, [`kvdb::Tx`] and `run_transaction`.

mod combined;
mod emulated;
mod fence;
mod prepare;
mod spans;
mod transact;
mod tx;
mod tx_model;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[TESTS];

tests! {
    EveryStore {
        "4.3 a native transaction is one step and never Contention", needs(NATIVE_TXN) => emulated::native_is_one_step;
        "4.3 without NATIVE_TXN the branch is chosen again after a conflict", lacks(NATIVE_TXN), tags(NeedsThreads) => emulated::chosen_again;
        "3.10 two different conditions on one property of a key are InvalidArgument" => combined::contradictions;
        "4.5 a Tx reads its own writes and shows nothing before its commit", tags(UnusualKeys) => tx::own_writes;
        "4.5 reads of a Tx are repeatable" => tx::repeatable;
        "4.6 prepare fails if the commit would fail, and does not end the transaction" => tx::prepare;
        "4.11 200 tasks raise one counter with few runs each", tags(Timing) => transact::take_turns;
        "4.11 a call ends while other calls on its key are not polled" => transact::not_polled;
        "4.9 a transaction under the fence of a lost lock is LockLost, and nothing runs", needs(LEASES) => fence::refuses;
        "4.10 a transaction reads and deletes prefixes and ranges", needs(NATIVE_TXN) => spans::read_and_deleted;
        "4.10 without NATIVE_TXN a prefix in a transaction is Unsupported", lacks(NATIVE_TXN) => spans::unsupported;
        "8.6 the fence of a lock decides a transaction", needs(LEASES) => fence::decides;
        "8.6 property: a write succeeds only if all of its conditions and fences hold", needs(LEASES) => combined::all_are_checked;
        "8.6 deleting an empty directory under a lost fence is LockLost", needs(LEASES) => combined::empty_directory;
        "4.5 property: a Tx reads and commits random operations as a map does", tags(ImplicitParents) => tx_model::random_operations;
        "4.6 prepare counts fences and lists as the commit does" => prepare::at_the_limit_of_operations;
        "4.6 prepare detects a revoked lease if the store has LEASE_INFO", needs(LEASES) => prepare::with_a_revoked_lease;
    }
    EachKind {
        "8.6 a fence that is given twice counts once", lacks(NATIVE_TXN) => combined::repeated_fence;
        "8.6 several fences can be passed on as one text" => combined::fences_as_text;
        "4.5 a put does not discard the deletion of a prefix", needs(NATIVE_TXN) => tx_model::put_of_a_deleted_prefix;
        "4.5 a list is repeatable after a list of an overlapping directory", needs(NATIVE_TXN) => tx_model::overlapping_lists;
        "4.6 prepare counts the bytes of reads as the commit does" => prepare::at_the_limit_of_bytes;
        "4.3 without NATIVE_TXN a conflict that does not end is Contention", lacks(NATIVE_TXN), tags(NeedsThreads) => emulated::contention;
        "4.3 without NATIVE_TXN a lost reply is never its own conflict", lacks(NATIVE_TXN) => emulated::reply_lost;
        "4.3 without NATIVE_TXN a guarded transaction that did not reach the store is sent again", lacks(NATIVE_TXN), tags(NeedsThreads) => emulated::not_arrived;
        "4.3 a native transaction with a lost reply is Ambiguous and applied once", needs(NATIVE_TXN) => emulated::native_reply_lost;
        "4.5 a commit is Modified when what was read has changed, in any way" => tx::conflicts;
        "4.5 a commit is one batch, in one revision" => tx::one_batch;
        "4.5 a Tx lists a directory, and its commit notices every change there", needs(NATIVE_TXN) => tx::lists;
        "4.5 a TTL in a Tx", needs(TTL) => tx::with_ttl;
        "4.5 a lease in a Tx", needs(LEASES) => tx::with_lease;
        "4.5 without NATIVE_TXN the error of a list in a Tx says what to use instead", lacks(NATIVE_TXN) => tx::no_list;
        "4.5 without NATIVE_TXN a commit is Modified when what was read has changed", lacks(NATIVE_TXN) => tx::conflicts;
        "4.6 prepare keeps to the limits of the commit" => tx::prepare_limits;
        "4.6 after commit or abort every call is InvalidArgument" => tx::ended;
        "4.7 run_transaction: 64 tasks raise one counter and lose nothing" => transact::counter;
        "4.11 a transaction that has its turn delays none on other keys" => transact::other_keys;
        "4.11 a transaction inside of another one does not wait for it" => transact::nested;
        "4.7 a closure that always conflicts is Contention within its time" => transact::always_conflicts;
        "4.7 the closure's own error is returned only if its reads are consistent", tags(Timing) => transact::own_error;
        "4.7 a closure may end its transaction itself" => transact::ends_itself;
        "4.9 without NATIVE_TXN a transaction under the fence of a lost lock is LockLost", needs(LEASES), lacks(NATIVE_TXN) => fence::refuses;
        "4.10 a deleted prefix keeps the locks in it", needs(NATIVE_TXN|LEASES) => spans::spare_locks;
        "8.6 without NATIVE_TXN the fence of a lock decides a transaction", needs(LEASES), lacks(NATIVE_TXN) => fence::decides;
    }
}

/// The time limit of transactions on keys that many tasks write.
const LONG: std::time::Duration = std::time::Duration::from_secs(180);
