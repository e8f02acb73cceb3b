//! Provides helpers that start clusters, open handles and backends, and run `etcdctl`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Backend, Batch, Bytes, Error, ErrorKind, Event, Handle, Key, Op, Options, Outcome, Result, Watch};
use kvdb_etcd::FACTORY;
use kvdb_servers::{Etcd, EtcdSetup};
pub(crate) use kvdb_test_helpers::until;

/// The time limit of everything that must happen. It is long enough for a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) fn start(setup: EtcdSetup) -> Etcd {
    Etcd::start(setup).unwrap()
}

/// A cluster that does not replace its leader if that is paused for a while. An election would make writes ambiguous.
pub(crate) fn nodes(count: usize) -> EtcdSetup {
    EtcdSetup::default().nodes(count).timing(Duration::from_millis(100), Duration::from_secs(3))
}

/// Opens the store as an app does, with the engine's timeouts and retries.
pub(crate) async fn open(endpoints: &[String], options: Options) -> Result<Handle> {
    let backend = backend(endpoints, options.clone()).await?;
    Handle::open(FACTORY.name, backend, "app", &options)
}

/// Opens the store without the engine: each call is made once.
pub(crate) async fn backend(endpoints: &[String], options: Options) -> Result<Arc<dyn Backend>> {
    (FACTORY.connect)(endpoints.to_vec(), options).await
}

/// The same two functions for a test in which no server is silent. Their timeouts outlast a stall of the machine.
pub(crate) mod long_timeouts {
    use kvdb_test_helpers::{with_long_etcd_timeouts, with_long_timeout};

    use super::*;

    pub(crate) async fn open(endpoints: &[String], options: Options) -> Result<Handle> {
        super::open(endpoints, with_long_etcd_timeouts(with_long_timeout(options))).await
    }

    pub(crate) async fn backend(endpoints: &[String], options: Options) -> Result<Arc<dyn Backend>> {
        super::backend(endpoints, with_long_etcd_timeouts(options)).await
    }
}

pub(crate) async fn put(store: &dyn Backend, key: &str) -> Result<()> {
    let op = Op::Put { key: Key::from(key), value: Bytes::from_static(b"v"), lease: None, previous: false };
    match store.commit(&Batch { guards: Vec::new(), ops: vec![op] }).await? {
        Outcome::Committed { .. } => Ok(()),
        Outcome::Conflict => panic!("there was no guard"),
    }
}

pub(crate) fn text(path: impl AsRef<Path>) -> String {
    path.as_ref().display().to_string()
}

/// Returns the error of a call that must fail.
pub(crate) fn refused<T>(result: Result<T>, kind: &ErrorKind, says: &str) -> Error {
    let Err(error) = result else { panic!("it went well where {kind:?} was expected") };
    assert_eq!(error.kind(), kind, "{error:?}");
    assert!(error.to_string().contains(says), "`{says}` is not in: {error}");
    error
}

/// Runs `etcdctl`, which must succeed. Blanks separate the arguments.
pub(crate) fn ctl(etcd: &Etcd, line: &str) {
    let done = etcd.etcdctl(line.split(' ')).unwrap();
    assert!(done.status.success(), "{line}: {done:?}");
}

/// Returns the value of the next event, which must be a put.
pub(crate) async fn next_value(watch: &mut Watch) -> Bytes {
    match tokio::time::timeout(LIMIT, watch.next()).await.unwrap().unwrap().unwrap() {
        Event::Put(pair) => pair.value,
        other => panic!("{other:?}"),
    }
}
