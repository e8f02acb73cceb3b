//! Tests locks that kvdb shares with other programs (contract 8.12 and 8.13), together with these programs: `etcdctl`,
//! the lock service that etcd itself offers, which runs Go's `concurrency` package, and the requests that portworx/kvdb
//! sends.

mod etcd;
mod portworx;

use std::future::Future;
use std::pin::Pin;

use kvdb_testsuite::Proof;
use libtest_mimic::Trial;

use crate::harness::run::block_on;

type Run = fn() -> Pin<Box<dyn Future<Output = Proof> + Send>>;

const ON_ETCD: &[(&str, Run)] = &[
    ("8.12 a lock's key is laid out as by Go's concurrency package", || Box::pin(etcd::key())),
    ("8.12 we and etcd's own lock service take turns", || Box::pin(etcd::turns())),
    ("8.12 `etcdctl lock` and we exclude each other, also when a holder is killed", || Box::pin(etcd::etcdctl())),
    ("8.12 a data key below the name blocks the lock and is named", || Box::pin(etcd::data_key())),
    ("8.12 an election is shared with etcd's own clients", || Box::pin(etcd::election())),
    ("8.12 locks of one name exclude each other within a handle", || Box::pin(etcd::one_handle())),
    ("13.4 hmetcd takes its lock in the layout that the URI names", || Box::pin(etcd::hmetcd_layout())),
    ("8.13 a Go process on etcd and we wait for each other", || Box::pin(portworx::on_etcd())),
    ("8.13 a lock whose Go key is gone is lost", || Box::pin(portworx::key_gone())),
    ("8.13 a process without the option waits for one that has it", || Box::pin(portworx::upgraded())),
];

pub(crate) fn tests() -> impl Iterator<Item = Trial> {
    ON_ETCD.iter().map(|(test, run)| Trial::test(format!("{test} [etcdv3]"), move || block_on(run())))
}
