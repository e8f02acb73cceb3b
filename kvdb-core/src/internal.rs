//! What kvdb's own crates need beyond the public API. Any release can change or remove these items.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use crate::engine::for_recipes::directory;
pub use crate::ext::dump::milliseconds;
use crate::ext::many;
use crate::ext::writer::Expected;
pub use crate::monitor::{Monitor, Report};
use crate::registry::BackendFactory;
pub use crate::types::{Slashes, stable_hash};
use crate::{
    Engine, Error, ErrorKind, Event, Handle, KvPair, Kvdb, KvdbExt as _, LeasedKeys, ListOptions, MemberInfo, Options,
    Result, Revision,
};

/// The engine's random numbers, which the simulator seeds.
pub mod random {
    pub use crate::random::{Generator, Seeded, seed_thread, within};
}

/// Turns bytes into text.
pub mod text {
    pub use crate::text::{NotText, decode, is_utf8, preview, without_mark};
}

/// Returns the options of a list that shows each key which a write would meet, with its flags.
#[must_use]
pub fn comparison_options() -> ListOptions {
    ListOptions { for_backup: true, with_parents: true, ..ListOptions::default() }
}

/// Makes `portworx` the default lock layout on the stores that support it.
#[must_use]
pub fn for_portworx(mut options: Options) -> Options {
    options.is_for_portworx = true;
    options
}

/// Checks the endpoint of an embedded store, which would take a URI for a new name and open an empty store.
///
/// # Errors
/// Returns `InvalidConfig` if the endpoint begins with one of the store's URI schemes.
pub fn check_is_no_uri(store: &BackendFactory, endpoint: &str) -> Result<()> {
    let Some((scheme, _)) = endpoint.split_once(':') else { return Ok(()) };
    if std::iter::once(&store.name).chain(store.aliases).any(|name| name.eq_ignore_ascii_case(scheme)) {
        let message = format!(
            "the endpoint is a URI: pass it to `kvdb::connect`, or remove `{scheme}:`; if the name really begins that \
             way, put `./` before it"
        );
        return Err(Error::new(ErrorKind::InvalidConfig, message));
    }
    Ok(())
}

/// Like [`KvdbExt::import`](crate::KvdbExt::import), but overwrites no key.
///
/// # Errors
/// Also returns `AlreadyExists` if the store has one of the keys. Earlier transactions remain committed.
pub async fn create_copies<K: Kvdb + ?Sized>(kv: &K, pairs: &[KvPair]) -> Result<u64> {
    many::import(kv, pairs, LeasedKeys::Expire, Expected::Absent).await
}

/// Replaces the wall clock of the handle's periodic jobs, queues and lock records.
pub fn set_clock(kv: &Handle, clock: impl Fn() -> SystemTime + Send + Sync + 'static) {
    kv.engine().set_clock(clock);
}

/// Sends the recipes' reports to `monitor` until it is dropped. Does nothing if the engine already has a monitor.
pub fn set_monitor(engine: &Engine, monitor: &Arc<dyn Monitor>) {
    engine.monitor().fill(monitor);
}

/// Calls `trace` with the event (`acquired`, `released` or `lost`), name and token whenever one of the handle's locks
/// changes state.
pub fn trace_locks(kv: &Handle, trace: impl Fn(&str, &str, Revision) + Send + Sync + 'static) {
    kv.engine().trace_locks(trace);
}

/// Lets each of the handle's locks wait this long for a recovery delay without using up its wait for a holder.
pub fn set_recovery_wait(kv: &Handle, limit: Duration) {
    kv.engine().lock_settings().recovery_wait = limit;
}

/// Releases all of the handle's locks, and waits for the store to confirm it. Other leases stay.
pub async fn release_locks(kv: &Handle) {
    kv.engine().release_locks().await;
}

/// Keeps an option's name out of messages, because it may be part of a secret.
pub fn conceal_option(options: &mut Options, name: &str) {
    options.concealed.insert(name.to_owned());
}

/// Returns the first string that sorts after all keys below a directory, whose name ends with a slash. Returns `None` for
/// `""`, the whole domain.
#[must_use]
pub fn directory_end(directory: &str) -> Option<String> {
    // In byte order, `0` follows `/`.
    directory.strip_suffix('/').map(|name| format!("{name}0"))
}

/// Returns the name that the command and the web page show for an event.
#[must_use]
pub const fn event_name(event: &Event) -> &'static str {
    match event {
        Event::Put(_) => "put",
        Event::Delete(_) => "delete",
        Event::Expire(_) => "expire",
        Event::Progress(_) => "progress",
        Event::Synced(_) => "synced",
        Event::Resynced { .. } => "resynced",
    }
}

/// Returns whether a cluster has a leader, and more than half of its voters are healthy.
///
/// If not, it can still have a quorum, because a member votes even if it has an alarm or is unreachable from here.
/// [`serves_reads`] finds that out.
#[must_use]
pub fn has_healthy_majority(members: &BTreeMap<u64, MemberInfo>) -> bool {
    let voters = members.values().filter(|member| !member.learner);
    let healthy = voters.clone().filter(|member| member.healthy).count();
    members.values().any(|member| member.leader) && healthy > voters.count() / 2
}

/// Returns whether a linearizable read gets a reply, which requires a quorum. Permissions are checked only after that.
pub async fn serves_reads(kv: &Handle, within: Duration) -> bool {
    kv.get("ready").timeout(within).await.err().is_none_or(|error| error == ErrorKind::PermissionDenied)
}

/// Returns the message of a panic that was caught.
#[must_use]
pub fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or(panic.downcast_ref().copied()).unwrap_or("no message")
}
