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

#[cfg_attr(any(doc, doctest), doc = page!("getting_started.md"))]
pub mod getting_started {}

#[cfg_attr(any(doc, doctest), doc = page!("service.md"))]
///
/// In the reference: [`live_value`](crate::Handle::live_value), [`Election::run_until`], [`Once::run_until`],
/// [`Queue::run_until`], [`Shards::run_until`], [`Error`], [`Retry`], [`Options::on_outage`], [`Kvdb::close`].
pub mod service {}

#[cfg_attr(any(doc, doctest), doc = page!("keys.md"))]
///
/// In the reference: [`KvdbExt`], [`KvdbExt::run_transaction`], [`KvdbExt::watch_tree`], [`Event`], [`OnGap`],
/// [`live_value`](crate::Handle::live_value), [`KvdbExt::lease`], [`KeptLease`], [`Snapshot`], [`Membership`].
pub mod keys {}

#[cfg_attr(any(doc, doctest), doc = page!("locks.md"))]
///
/// In the reference: [`KvdbExt::lock`], [`LockGuard`], [`Fence`], [`Election`], [`RwLock`], [`Semaphore`].
pub mod locks {}

#[cfg_attr(any(doc, doctest), doc = page!("queues.md"))]
///
/// In the reference: [`Queue`], [`RunningJob`], [`Job`], [`RateLimit`].
pub mod queues {}

#[cfg_attr(any(doc, all(doctest, feature = "cron")), doc = page!("periodic_jobs.md"))]
///
/// In the reference: [`Once`], [`OnceTurn`], [`OnceOutcome`].
pub mod periodic_jobs {}

#[cfg_attr(any(doc, doctest), doc = page!("shards.md"))]
///
/// In the reference: [`Shards`], [`Shard`], [`shard_of`].
pub mod shards {}

#[cfg_attr(any(doc, doctest), doc = page!("testing.md"))]
#[cfg_attr(feature = "sim", doc = "\nIn the reference: [`sim::Sim`], [`sim::Profile`], [`sim::Fault`].")]
pub mod testing {}

#[cfg_attr(any(doc, doctest), doc = page!("stores.md"))]
///
/// In the reference: [`connect`], [`connect_with`], [`new`], [`Options`], [`Kvdb::capabilities`], [`key_text`].
pub mod stores {}

#[cfg_attr(any(doc, doctest), doc = page!("performance.md"))]
#[cfg_attr(doc, doc = plots!("queue", "waiters", "shards"))]
pub mod performance {}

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

#[cfg_attr(any(doc, doctest), doc = page!("command_line.md"))]
pub mod command_line {}

#[cfg_attr(any(doc, doctest), doc = page!("running_commands.md"))]
pub mod running_commands {}

#[cfg_attr(any(doc, doctest), doc = page!("import_and_export.md"))]
pub mod import_and_export {}

#[cfg_attr(any(doc, doctest), doc = page!("backup.md"))]
///
/// In the reference: [`KvdbExt::backup`], [`Restore`], [`Mirror`], [`Diff`].
pub mod backup {}

#[cfg_attr(any(doc, doctest), doc = page!("monitoring.md"))]
pub mod monitoring {}

#[cfg_attr(any(doc, doctest), doc = page!("security.md"))]
///
/// In the reference: [`Options`], [`Secret`], [`AdminRequest`].
pub mod security {}

#[cfg_attr(any(doc, doctest), doc = page!("porting.md"))]
///
/// In the reference: [`portworx`].
pub mod porting {}

#[cfg_attr(any(doc, doctest), doc = page!("architecture.md"))]
pub mod architecture {}

#[cfg_attr(any(doc, doctest), doc = page!("upgrading.md"))]
pub mod upgrading {}
