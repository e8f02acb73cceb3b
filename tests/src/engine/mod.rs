//! The tests of the engine: calls, transactions, watches, dumps, locks and recipes.

mod as_typed;
mod calls;
mod dumps;
mod lease_races;
mod locks;
mod recipes;
mod slashes;
mod text_prefixes;
mod transactions;
mod ttl_leases;
mod watches;

use kvdb_testsuite::Test;

/// All tests of the engine, in the order of the contract.
pub fn tests() -> impl Iterator<Item = &'static Test> {
    [
        as_typed::TESTS,
        slashes::TESTS,
        text_prefixes::TESTS,
        transactions::TESTS,
        ttl_leases::TESTS,
        lease_races::TESTS,
        watches::TESTS,
        locks::TESTS,
        dumps::TESTS,
        calls::TESTS,
        recipes::TESTS,
    ]
    .into_iter()
    .flatten()
}
