//! The kvdb user guide, with one page per topic. Its examples run as part of the test suite.

// Only rustdoc reads the pages, so that editing one doesn't rebuild the library.
#![allow(missing_docs)]
// A link that rustdoc could resolve by its text still needs its label on a forge.
#![allow(rustdoc::redundant_explicit_links)]

// The links to items are in this file, because they would not work where the pages are read outside of rustdoc.

// The names that the pages link to.
#[allow(unused_imports)]
use crate::{prelude::*, recipes::*, *};

/// The text of a page of `docs/`. The first definition of a label wins, so its links lead to modules and not to files.
#[cfg(any(doc, doctest))]
macro_rules! page {
    ($file:literal) => {
        concat!(include_str!("guide_links.txt"), "\n", include_str!(concat!(env!("KVDB_GUIDE"), $file)))
    };
}

/// Embeds plots, because rustdoc copies no images. A script moves each one to the place of its `<img>`.
#[cfg(doc)]
macro_rules! plots {
    ($($name:literal),*) => {
        concat!(
            $("\n<div data-plot=\"plots/", $name, ".svg\">", include_str!(concat!(env!("KVDB_GUIDE"), "plots/", $name, ".svg")), "</div>\n",)*
            include_str!(concat!(env!("KVDB_GUIDE"), "plots/rustdoc.html"))
        )
    };
}

#[cfg_attr(any(doc, doctest), doc = page!("concepts.md"))]
pub mod concepts {}

#[cfg_attr(any(doc, doctest), doc = page!("service.md"))]
///
/// In the reference: [`live_value`](crate::Handle::live_value), [`Election::run_until`], [`Once::run_until`],
/// [`Queue::run_until`], [`Shards::run_until`], [`Kvdb::close`].
pub mod service {}

#[cfg_attr(any(doc, doctest), doc = page!("stores.md"))]
///
/// In the reference: [`connect`], [`connect_with`], [`new`], [`Options`], [`Kvdb::capabilities`], [`KvdbExt::backup`],
/// [`key_text`].
pub mod stores {}

#[cfg_attr(any(doc, doctest), doc = page!("watches.md"))]
///
/// In the reference: [`KvdbExt::watch_tree`], [`Event`], [`OnGap`], [`KvdbExt::lease`], [`KeptLease`], [`Snapshot`].
pub mod watches {}

#[cfg_attr(any(doc, doctest), doc = page!("blocking.md"))]
#[cfg_attr(feature = "blocking", doc = "\nIn the reference: [`crate::blocking`].")]
pub mod blocking {}

#[cfg_attr(any(doc, doctest), doc = page!("recipes.md"))]
///
/// In the reference: [`Election`], [`Membership`], [`live_value`](crate::Handle::live_value),
/// [`watch_value`](crate::Handle::watch_value), [`watch_prefix`], [`KeptLease`], [`PersistentLease`], [`TempKey`], [`RwLock`],
/// [`Semaphore`], [`KvdbExt::run_transaction`], [`wait_for`], [`LockManager`], [`Diff`], [`CallbackWatch`],
/// [`UpdatesCollector`], [`Handle`], [`Engine`].
pub mod recipes {}

#[cfg_attr(any(doc, doctest), doc = page!("periodic_jobs.md"))]
///
/// In the reference: [`Once`], [`OnceTurn`], [`OnceOutcome`].
pub mod periodic_jobs {}

#[cfg_attr(any(doc, doctest), doc = page!("mirrors.md"))]
///
/// In the reference: [`Mirror`], [`Diff`].
pub mod mirrors {}

#[cfg_attr(any(doc, doctest), doc = page!("queues.md"))]
///
/// In the reference: [`Queue`], [`RunningJob`], [`Job`].
pub mod queues {}

#[cfg_attr(any(doc, doctest), doc = page!("shards.md"))]
///
/// In the reference: [`Shards`], [`Shard`], [`shard_of`].
pub mod shards {}

#[cfg_attr(any(doc, doctest), doc = page!("locks.md"))]
///
/// In the reference: [`KvdbExt::lock`], [`LockGuard`], [`Fence`], [`Election`], [`RwLock`], [`Semaphore`], [`Queue`].
pub mod locks {}

#[cfg_attr(any(doc, doctest), doc = page!("outages.md"))]
///
/// In the reference: [`Error`], [`Retry`], [`OnGap`], [`Options::on_outage`], [`LockGuard::lost`], [`Kvdb::close`].
pub mod outages {}

#[cfg_attr(any(doc, doctest), doc = page!("monitoring.md"))]
pub mod monitoring {}

#[cfg_attr(any(doc, doctest), doc = page!("kubernetes.md"))]
///
/// In the reference: [`KvdbExt::check`], [`Kvdb::close`], [`Election::run_until`].
pub mod kubernetes {}

#[cfg_attr(any(doc, doctest), doc = page!("security.md"))]
///
/// In the reference: [`Options`], [`Secret`], [`AdminRequest`].
pub mod security {}

#[cfg_attr(any(doc, doctest), doc = page!("testing.md"))]
#[cfg_attr(feature = "sim", doc = "\nIn the reference: [`sim::Sim`], [`sim::Profile`], [`sim::Fault`].")]
pub mod testing {}

#[cfg_attr(any(doc, doctest), doc = page!("command_line.md"))]
pub mod command_line {}

#[cfg_attr(any(doc, doctest), doc = page!("running_commands.md"))]
pub mod running_commands {}

#[cfg_attr(any(doc, doctest), doc = page!("import_and_export.md"))]
pub mod import_and_export {}

#[cfg_attr(any(doc, doctest), doc = page!("moving_and_restoring.md"))]
pub mod moving_and_restoring {}

#[cfg_attr(any(doc, doctest), doc = page!("postgres_restores.md"))]
pub mod postgres_restores {}

#[cfg_attr(any(doc, doctest), doc = page!("ui.md"))]
pub mod ui {}

#[cfg_attr(any(doc, doctest), doc = page!("from_etcd_client.md"))]
pub mod from_etcd_client {}

#[cfg_attr(any(doc, doctest), doc = page!("from_portworx.md"))]
///
/// In the reference: [`portworx`].
pub mod from_portworx {}

#[cfg_attr(any(doc, doctest), doc = page!("from_other_go_libraries.md"))]
pub mod from_other_go_libraries {}

#[cfg_attr(any(doc, doctest), doc = page!("crates.md"))]
pub mod crates {}

#[cfg_attr(any(doc, doctest), doc = page!("installing.md"))]
pub mod installing {}

#[cfg_attr(any(doc, doctest), doc = page!("architecture.md"))]
pub mod architecture {}

#[cfg_attr(any(doc, doctest), doc = page!("wrappers.md"))]
pub mod wrappers {}

#[cfg_attr(any(doc, doctest), doc = page!("performance.md"))]
#[cfg_attr(doc, doc = plots!("queue", "waiters", "shards"))]
pub mod performance {}

#[cfg_attr(any(doc, doctest), doc = page!("shared_servers.md"))]
pub mod shared_servers {}

#[cfg_attr(any(doc, doctest), doc = page!("upgrading.md"))]
pub mod upgrading {}

#[cfg_attr(any(doc, doctest), doc = page!("upgrading_from_0_1_0.md"))]
pub mod upgrading_from_0_1_0 {}

#[cfg_attr(any(doc, doctest), doc = page!("stored_formats.md"))]
pub mod stored_formats {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/etcd.md"))]
pub mod etcd {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/consul.md"))]
pub mod consul {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/zookeeper.md"))]
pub mod zookeeper {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/postgres.md"))]
pub mod postgres {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/redis.md"))]
pub mod redis {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/redb.md"))]
pub mod redb {}

#[cfg_attr(any(doc, doctest), doc = page!("stores/memory.md"))]
pub mod memory {}
