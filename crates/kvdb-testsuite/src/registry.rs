use crate::{
    Test, calls, keys, leases, lists, property, revisions, single_keys, snapshots, transactions, unsupported, watches,
};

/// All tests of a backend, in the order of the contract.
pub fn tests() -> impl Iterator<Item = &'static Test> {
    [
        keys::TESTS,
        revisions::TESTS,
        single_keys::TESTS,
        transactions::TESTS,
        lists::TESTS,
        leases::TESTS,
        watches::TESTS,
        snapshots::TESTS,
        calls::TESTS,
        unsupported::TESTS,
        property::TESTS,
    ]
    .into_iter()
    .flatten()
}
