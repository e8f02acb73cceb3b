//! Tests how many requests each call sends to a real etcd, as counted by the server's `grpc_server_handled_total`
//! metric.

mod calls;
mod etcd;
mod locks;
mod queue;
mod watches;

use libtest_mimic::Trial;

/// Returns the tests. Each starts an etcd of its own, so that no other calls are counted.
pub(super) fn tests() -> Vec<Trial> {
    let mut tests = calls::tests();
    tests.extend(locks::tests());
    tests.extend(watches::tests());
    tests.extend(queue::tests());
    tests
}
