//! A macro for decorators that forward methods to the inner store.

/// Forwards these methods of `Backend` to `self.inner`. It returns the inner store's boxed future, without another box.
/// Use it in an `impl Backend` with `#[deny(clippy::missing_trait_methods)]`, so that no method is forgotten.
macro_rules! forward {
    ($($method:ident)*) => {
        $(forward! { @ $method })*
    };
    (@ capabilities) => {
        fn capabilities(&self) -> kvdb_core::Capabilities {
            self.inner.capabilities()
        }
    };
    (@ limits) => {
        fn limits(&self) -> kvdb_core::Limits {
            self.inner.limits()
        }
    };
    (@ list) => {
        fn list(
            &self,
            range: &kvdb_core::KeyRange,
            scan: &kvdb_core::Scan,
        ) -> futures_util::stream::BoxStream<'static, kvdb_core::Result<kvdb_core::Page>> {
            self.inner.list(range, scan)
        }
    };
    (@ pin) => {
        fn pin(&self) -> Option<kvdb_core::Pin> {
            self.inner.pin()
        }
    };
    (@ at_once) => {
        fn at_once(&self) -> Option<&dyn kvdb_core::AtOnce> {
            self.inner.at_once()
        }
    };
    (@ portworx_lock) => {
        fn portworx_lock(
            &self,
            domain: &str,
            name: &str,
            id: &str,
        ) -> kvdb_core::Result<(kvdb_core::Key, kvdb_core::Bytes)> {
            self.inner.portworx_lock(domain, name, id)
        }
    };
    (@ details) => {
        fn details(&self) -> Vec<(&'static str, String)> {
            self.inner.details()
        }
    };
    (@ get) => {
        fn get<'s, 'k, 'r, 'f>(
            &'s self,
            key: &'k kvdb_core::Key,
            read: &'r kvdb_core::Read,
        ) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<kvdb_core::Fetched>>
        where
            's: 'f,
            'k: 'f,
            'r: 'f,
        {
            self.inner.get(key, read)
        }
    };
    (@ get_together) => {
        fn get_together<'s, 'k, 'f>(
            &'s self,
            keys: &'k [kvdb_core::Key],
        ) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<Option<Vec<kvdb_core::Fetched>>>>
        where
            's: 'f,
            'k: 'f,
            Self: 'f,
        {
            self.inner.get_together(keys)
        }
    };
    (@ lock_delay) => {
        fn lock_delay(&self) -> Option<std::time::Duration> {
            self.inner.lock_delay()
        }
    };
    (@ is_delayed) => { forward! { @@ is_delayed(kvdb_core::Key) -> bool } };
    (@ grant) => { forward! { @ granting grant } };
    (@ grant_with_delay) => { forward! { @ granting grant_with_delay } };
    (@ granting $method:ident) => {
        fn $method<'s, 'f>(
            &'s self,
            ttl: std::time::Duration,
        ) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<(kvdb_core::LeaseId, std::time::Duration)>>
        where
            's: 'f,
        {
            self.inner.$method(ttl)
        }
    };
    (@ compact) => {
        fn compact<'s, 'f>(
            &'s self,
            before: kvdb_core::Revision,
        ) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<()>>
        where
            's: 'f,
        {
            self.inner.compact(before)
        }
    };
    (@ close) => {
        fn close<'s, 'f>(&'s self) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<()>>
        where
            's: 'f,
        {
            self.inner.close()
        }
    };
    (@ commit) => { forward! { @@ commit(kvdb_core::Batch) -> kvdb_core::Outcome } };
    (@ watch) => { forward! { @@ watch(kvdb_core::WatchSpec) -> kvdb_core::Feed } };
    (@ keep_alive) => { forward! { @@ keep_alive(kvdb_core::LeaseId) -> std::time::Duration } };
    (@ revoke) => { forward! { @@ revoke(kvdb_core::LeaseId) -> () } };
    (@ delete_abandoned_lock) => { forward! { @@ delete_abandoned_lock(kvdb_core::Key) -> bool } };
    (@ lease_info) => { forward! { @@ lease_info(kvdb_core::LeaseId) -> kvdb_core::LeaseInfo } };
    (@ native_txn) => { forward! { @@ native_txn(kvdb_core::NativeTxn) -> kvdb_core::NativeReply } };
    (@ admin) => { forward! { @@ admin(kvdb_core::AdminRequest) -> kvdb_core::AdminReply } };
    // The async methods of one argument by reference.
    (@@ $method:ident($argument:ty) -> $result:ty) => {
        fn $method<'s, 'a, 'f>(
            &'s self,
            argument: &'a $argument,
        ) -> futures_util::future::BoxFuture<'f, kvdb_core::Result<$result>>
        where
            's: 'f,
            'a: 'f,
        {
            self.inner.$method(argument)
        }
    };
}

pub(crate) use forward;
