//! Checks that a decorator forwards every method of `Backend`, and that the backend guide mentions each one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kvdb::sim::{Profile, Sim};
use kvdb_core::backend::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, BoxStream, Capabilities, Error, Extras, Facts, Feed, Fetched,
    Key, KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn, Outcome, Page, Pin, Read, Result, Revision,
    Scan, WatchSpec, async_trait, decorator,
};

use crate::harness::in_memory::backend;

/// A backend that records the names of the methods that are called.
#[derive(Debug, Default)]
struct Recorder(Mutex<BTreeSet<&'static str>>);

/// A decorator that overrides nothing.
#[derive(Debug)]
struct Over(Arc<dyn Backend>);

impl decorator::Decorator for Over {
    fn inner(&self) -> &dyn Backend {
        &*self.0
    }
}

/// Implements each method for `Recorder`, and calls each method in `call_all`.
macro_rules! methods {
    (
        { $(fn $plain:ident($($input:expr => $input_type:ty),*) -> $output:ty = $value:expr;)* }
        $(async fn $call:ident($($argument:expr => $argument_type:ty),*) -> $reply:ty;)*
    ) => {
        #[async_trait]
        impl Backend for Recorder {
            $(fn $plain(&self, $(_: $input_type),*) -> $output {
                self.0.lock().unwrap().insert(stringify!($plain));
                $value
            })*
            $(async fn $call(&self, $(_: $argument_type),*) -> Result<$reply> {
                self.0.lock().unwrap().insert(stringify!($call));
                Err(Error::invalid(stringify!($call)))
            })*
        }

        async fn call_all(store: &dyn Backend) {
            $(let _ = store.$plain($($input),*);)*
            $(let _ = store.$call($($argument),*).await;)*
        }
    };
}

methods! {
    {
        fn capabilities() -> Capabilities = Capabilities::empty();
        fn limits() -> Limits = backend().limits();
        fn list(&KeyRange::prefix(b"a") => &KeyRange, &Scan::default() => &Scan)
            -> BoxStream<'static, Result<Page>> = stream::empty().boxed();
        fn pin() -> Option<Pin> = None;
        fn facts() -> Facts = Facts::default();
        fn extras() -> Extras<'_> = Extras::default();
        fn at_once() -> Option<&dyn AtOnce> = None;
        fn details() -> Vec<(&'static str, String)> = Vec::new();
    }
    async fn get(&Key::from("a") => &Key, &Read::default() => &Read) -> Fetched;
    async fn commit(&Batch::default() => &Batch) -> Outcome;
    async fn watch(&WatchSpec::new(KeyRange::prefix(b"a"), None, false) => &WatchSpec) -> Feed;
    async fn grant(Duration::ZERO => Duration) -> (LeaseId, Duration);
    async fn keep_alive(&LeaseId::Number(1) => &LeaseId) -> Duration;
    async fn revoke(&LeaseId::Number(1) => &LeaseId) -> ();
    async fn lease_info(&LeaseId::Number(1) => &LeaseId) -> LeaseInfo;
    async fn compact(Revision::ZERO => Revision) -> ();
    async fn native_txn(&NativeTxn::default() => &NativeTxn) -> NativeReply;
    async fn get_together(&[] => &[Key]) -> Option<Vec<Fetched>>;
    async fn admin(&AdminRequest::Endpoints => &AdminRequest) -> AdminReply;
    async fn close() -> ();
}

/// Reads the names from the source of the trait, so that a new method cannot be forgotten here either.
fn methods_of_backend() -> BTreeSet<&'static str> {
    let (_, source) = include_str!("../../../../kvdb-core/src/backend/mod.rs").split_once("pub trait Backend").unwrap();
    let lines = source.lines().take_while(|line| *line != "}");
    let signatures = lines.filter_map(|line| line.strip_prefix("    fn ").or(line.strip_prefix("    async fn ")));
    signatures.map(|signature| signature.split(['(', '<']).next().unwrap()).collect()
}

#[tokio::test]
async fn a_decorator_forwards_every_method() {
    let recorder = Arc::new(Recorder::default());
    call_all(&Over(recorder.clone())).await;
    assert_eq!(*recorder.0.lock().unwrap(), methods_of_backend());
}

#[tokio::test]
async fn a_decorator_keeps_the_lock_delay() {
    let consul = Over(Sim::like(Profile::Consul).backend("client"));
    assert!(Backend::extras(&consul).lock_delay.is_some());
}

#[test]
fn the_guide_names_every_method() {
    let guide = include_str!("../../../../kvdb-core/docs/backend-guide.md");
    for method in methods_of_backend() {
        assert!(guide.contains(&format!("`{method}`")), "the guide does not name `{method}`");
    }
}
