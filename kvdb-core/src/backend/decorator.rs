//! Support for backends that wrap another backend.

use std::fmt;
use std::time::Duration;

use super::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, BoxStream, Capabilities, Extras, Facts, Feed, Fetched, Key,
    KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn, Outcome, Page, Pin, Read, Result, Revision, Scan,
    WatchSpec,
};

/// Generates the `Decorator` trait and its blanket `Backend` implementation from a single list of methods.
macro_rules! decorator {
    (
        { $(fn $plain:ident($($input:ident: $input_type:ty),*) -> $output:ty;)* }
        $(async fn $call:ident($($argument:ident: $argument_type:ty),*) -> $reply:ty;)*
    ) => {
        /// A [`Backend`] that forwards the methods you don't override to an inner backend, except for [`Extras::lock_queues`].
        ///
        /// Override async methods with a plain `async fn`, without `#[async_trait]`.
        ///
        /// To intercept every read, also override `get_together`, `native_txn` and `at_once`. Likewise, writes can go
        /// through `native_txn` and `at_once`, and the traits of `extras` make requests of their own.
        pub trait Decorator: fmt::Debug + Send + Sync + 'static {
            /// Returns the backend that calls are forwarded to.
            fn inner(&self) -> &dyn Backend;

            /// Forwards to [`Backend::extras`], but leaves out `lock_queues`, so that locks use the methods that you override. If you
            /// intercept no reads or writes, return all of the inner backend's extras, which makes locks faster.
            fn extras(&self) -> Extras<'_> {
                Extras { lock_queues: None, ..self.inner().extras() }
            }
            $(
                #[doc = concat!("Forwards to [`Backend::", stringify!($plain), "`].")]
                fn $plain(&self, $($input: $input_type),*) -> $output { self.inner().$plain($($input),*) }
            )*
            $(
                #[doc = concat!("Forwards to [`Backend::", stringify!($call), "`].")]
                fn $call(&self, $($argument: $argument_type),*) -> impl Future<Output = $reply> + Send {
                    async move { self.inner().$call($($argument),*).await }
                }
            )*
        }

        #[super::async_trait]
        #[diagnostic::do_not_recommend]
        impl<D: Decorator> Backend for D {
            fn extras(&self) -> Extras<'_> {
                Decorator::extras(self)
            }
            $(fn $plain(&self, $($input: $input_type),*) -> $output { Decorator::$plain(self, $($input),*) })*
            $(async fn $call(&self, $($argument: $argument_type),*) -> $reply {
                Decorator::$call(self, $($argument),*).await
            })*
        }
    };
}

decorator! {
    {
        fn capabilities() -> Capabilities;
        fn limits() -> Limits;
        fn list(range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>>;
        fn pin() -> Option<Pin>;
        fn facts() -> Facts;
        fn at_once() -> Option<&dyn AtOnce>;
        fn details() -> Vec<(&'static str, String)>;
    }
    async fn get(key: &Key, read: &Read) -> Result<Fetched>;
    async fn commit(batch: &Batch) -> Result<Outcome>;
    async fn watch(spec: &WatchSpec) -> Result<Feed>;
    async fn grant(ttl: Duration) -> Result<(LeaseId, Duration)>;
    async fn keep_alive(lease: &LeaseId) -> Result<Duration>;
    async fn revoke(lease: &LeaseId) -> Result<()>;
    async fn lease_info(lease: &LeaseId) -> Result<LeaseInfo>;
    async fn compact(before: Revision) -> Result<()>;
    async fn native_txn(txn: &NativeTxn) -> Result<NativeReply>;
    async fn get_together(keys: &[Key]) -> Result<Option<Vec<Fetched>>>;
    async fn admin(request: &AdminRequest) -> Result<AdminReply>;
    async fn close() -> Result<()>;
}
