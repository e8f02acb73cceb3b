use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use kvdb_core::{Backend, Capabilities, Error, Handle, Limits, LockLayout, Options, Result};

use crate::Test;

/// A store under test: what the author of a backend implements to run the suite.
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// The backend's name, as errors and `info` show it.
    fn name(&self) -> &'static str;

    /// The capabilities of the store. They decide which tests run.
    fn capabilities(&self) -> Capabilities;

    /// The limits of the store, which some tests need before they open it.
    fn limits(&self) -> Limits;

    /// The calls that return `Unsupported`, by their names in [`crate::CALLS`]. A test checks that these are exactly
    /// the unsupported ones.
    fn unsupported(&self) -> &'static [&'static str];

    /// Whether revisions have no gaps: an empty store is at revision 1, each commit that changes something increments
    /// the revision by one, and nothing else does ([contract 2.1](kvdb_core::contract#2.1): memory and redb). If so,
    /// each [`Fixture`] must be a separate store.
    fn counts_exactly(&self) -> bool {
        false
    }

    /// Whether a put recreates its key if the key is attached to a lease, detached from it, or moved to a lease with
    /// another TTL ([contract 6.4](kvdb_core::contract#6.4)). That is so on ZooKeeper, where each TTL of a handle has
    /// its own session.
    fn leases_recreate_keys(&self) -> bool {
        false
    }

    /// Whether the store's only clock is tokio's, as in `kvdb::sim`. Its tests then run on a current-thread runtime with
    /// paused time, where a wait takes no real time. A store that waits for a disk, a network or a thread must return false.
    fn pauses_time(&self) -> bool {
        false
    }

    /// The suffix for this store's test names. Defaults to the backend's name; override it if the store is tested in
    /// several configurations.
    fn label(&self) -> String {
        self.name().to_owned()
    }

    /// The layout of the locks that the tests take.
    fn lock_layout(&self) -> LockLayout {
        LockLayout::Kvdb
    }

    /// Customizes each new handle before a test uses it, for example by adding a wrapper.
    ///
    /// # Errors
    /// An error fails the test.
    fn wrap(&self, _kv: &Handle) -> Result<()> {
        Ok(())
    }

    /// Whether a test is run. The others are shown as ignored.
    fn runs(&self, _test: &Test) -> bool {
        true
    }

    /// Returns a new fixture for one test: an empty store, or a shared one in which nothing else uses the test's domain.
    async fn fixture(&self) -> Result<Box<dyn Fixture>>;

    /// Returns a fixture with exclusive use of its store, for tests that restart the store, compact it, or count its
    /// operations. Defaults to [`Store::fixture`], which is correct if every fixture is a separate store.
    async fn exclusive_fixture(&self) -> Result<Box<dyn Fixture>> {
        self.fixture().await
    }
}

/// The store that one test uses. Dropping it removes the test's data.
#[async_trait]
pub trait Fixture: fmt::Debug + Send + Sync + 'static {
    /// Opens another client of the same store. Closing one client must not affect the others. If only one client of the
    /// process can open the store, return [`crate::decorate::Shared`] views of it.
    async fn connect(&self, options: &Options) -> Result<Arc<dyn Backend>>;

    /// Closes the store as if the processes of its clients had ended. The next `connect` opens it again (DURABLE). All
    /// earlier handles are dropped or closed before this call.
    async fn restart(&self) -> Result<()> {
        Err(Error::unsupported(Capabilities::DURABLE))
    }

    /// Breaks every connection between the store and its clients, as a network does. Clients may connect again at once.
    /// Returns false if there are no connections, which is the default. It is also called once before the first
    /// `connect`, so that a fixture can put a proxy between the store and its clients.
    async fn cut(&self) -> Result<bool> {
        Ok(false)
    }
}
