//! Defines the redb file store as a store under test. The `crash` program tests it with kills, power loss and disk
//! failures.

use std::sync::Arc;

use async_trait::async_trait;
use kvdb::sim::Profile;
use kvdb_core::{Backend, Capabilities, Error, ErrorKind, Limits, Options, Result};
use kvdb_testsuite::decorate::Shared;
use kvdb_testsuite::{Coverage, Fixture, Store};
use tokio::sync::Mutex;

use super::{Place, Unit, WITHOUT_USERS_AND_MEMBERS, Way};
use crate::faults;
use crate::harness::tables::ON_EVERY_STORE;
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "redb",
    factory: &kvdb_redb::FACTORY,
    place: Place::InProcess(|| {
        let way = |store| Way { store, backend: Coverage::Whole, engine: ON_EVERY_STORE };
        vec![way(Arc::new(Redb)), way(Arc::new(RedbPeer))]
    }),
    // The profile differs from that of memory only in two capabilities.
    simulation: Simulation { profile: Profile::File, ttl_min: None, backend: Coverage::Nothing, engine: &[] },
    faults: |seed| faults::in_process(Arc::new(Redb), seed),
    own_tests: Vec::new,
    go_name: Some("bolt-kv"),
};

/// The redb store. Each fixture is a file of its own, which one client of the process has open.
#[derive(Clone, Copy, Debug)]
struct Redb;

#[derive(Debug)]
struct File {
    directory: tempfile::TempDir,
    open: Mutex<Option<Arc<dyn Backend>>>,
}

#[async_trait]
impl Store for Redb {
    fn name(&self) -> &'static str {
        kvdb_redb::FACTORY.name
    }

    fn capabilities(&self) -> Capabilities {
        kvdb_redb::FACTORY.capabilities
    }

    fn limits(&self) -> Limits {
        (kvdb_redb::FACTORY.limits)()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        WITHOUT_USERS_AND_MEMBERS
    }

    fn counts_exactly(&self) -> bool {
        true
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        Ok(Box::new(File::new()?))
    }
}

impl File {
    fn new() -> Result<Self> {
        let directory = tempfile::tempdir()
            .map_err(|source| Error::new(ErrorKind::Internal, "no temporary directory").with_source(source))?;
        Ok(Self { directory, open: Mutex::new(None) })
    }

    fn path(&self) -> String {
        self.directory.path().join("kvdb.redb").to_string_lossy().into_owned()
    }
}

#[async_trait]
impl Fixture for File {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        let mut open = self.open.lock().await;
        let backend = match &*open {
            Some(backend) => Arc::clone(backend),
            None => Arc::clone(open.insert((kvdb_redb::FACTORY.connect)(vec![self.path()], options.clone()).await?)),
        };
        Ok(Arc::new(Shared::new(backend)))
    }

    async fn restart(&self) -> Result<()> {
        match self.open.lock().await.take() {
            Some(backend) => backend.close().await,
            None => Ok(()),
        }
    }
}

/// The redb store with `shared=true`. A handle of the fixture owns the file, and every client is its peer.
#[derive(Clone, Copy, Debug)]
struct RedbPeer;

#[derive(Debug)]
struct SharedFile(File);

#[async_trait]
impl Store for RedbPeer {
    fn name(&self) -> &'static str {
        Redb.name()
    }

    fn label(&self) -> String {
        "redb peer".to_owned()
    }

    fn capabilities(&self) -> Capabilities {
        Redb.capabilities() | Capabilities::SHARED
    }

    fn limits(&self) -> Limits {
        Redb.limits()
    }

    fn unsupported(&self) -> &'static [&'static str] {
        Redb.unsupported()
    }

    fn counts_exactly(&self) -> bool {
        true
    }

    async fn fixture(&self) -> Result<Box<dyn Fixture>> {
        Ok(Box::new(SharedFile(File::new()?)))
    }
}

#[async_trait]
impl Fixture for SharedFile {
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>> {
        // A test's short timeout is for its calls, and not for opening on a busy machine.
        let patient = options.clone().set("shared", true).without("timeout");
        self.0.connect(&patient).await?;
        (kvdb_redb::FACTORY.connect)(vec![self.0.path()], patient).await
    }

    async fn restart(&self) -> Result<()> {
        self.0.restart().await
    }
}
