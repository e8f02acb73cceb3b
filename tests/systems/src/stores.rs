//! Memory and the file, as stores for the conformance suite.

use std::sync::Arc;

use async_trait::async_trait;
use kvdb_core::registry::BackendFactory;
use kvdb_core::{Backend, Capabilities, Error, ErrorKind, Limits, Options, Result};
use kvdb_testsuite::decorate::Shared;
use kvdb_testsuite::{Fixture, Store};
use tempfile::TempDir;
use tokio::sync::Mutex;

pub(crate) fn all() -> Vec<Arc<dyn Store>> {
    let factories = kvdb::backends().into_iter().filter(|factory| ["mem", "redb"].contains(&factory.name));
    let stores: Vec<_> = factories.map(|factory| Arc::new(Local(factory)) as Arc<dyn Store>).collect();
    assert_eq!(stores.len(), 2, "a store is not linked");
    stores
}

/// A store inside this process.
#[derive(Debug)]
struct Local(&'static BackendFactory);

#[async_trait]
impl Store for Local {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities
    }

    fn limits(&self) -> Limits {
        (self.0.limits)()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        &[
            "add_user",
            "remove_user",
            "grant_user_access",
            "revoke_user_access",
            "list_users",
            "list_members",
            "endpoints",
            "set_endpoints",
            "defragment",
        ]
    }

    fn counts_exactly(&self) -> bool {
        true
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        let directory = tempfile::tempdir()
            .map_err(|source| Error::new(ErrorKind::Internal, "no temporary directory").with_source(source))?;
        Ok(Box::new(OneClient { factory: self.0, backend: Mutex::new(None), directory }))
    }
}

/// A store whose only client is shared by all handles of a test. Its path also serves as the name of a store in memory.
#[derive(Debug)]
struct OneClient {
    factory: &'static BackendFactory,
    backend: Mutex<Option<Arc<dyn Backend>>>,
    directory: TempDir,
}

#[async_trait]
impl Fixture for OneClient {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        let mut slot = self.backend.lock().await;
        let backend = match slot.take() {
            Some(backend) => backend,
            None => self.factory.open(&[self.directory.path().join("store").display().to_string()], options).await?,
        };
        *slot = Some(Arc::clone(&backend));
        Ok(Arc::new(Shared::new(backend)))
    }

    async fn restart(&self) -> Result<()> {
        match self.backend.lock().await.take() {
            Some(backend) => backend.close().await,
            None => Ok(()),
        }
    }
}
