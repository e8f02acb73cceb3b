//! The registry of backends that are linked into this program or registered at run time.

use std::collections::HashSet;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::RwLock;

pub use super::conventions::{
    Conventions, Environment, ForeignDataOption, ReadEnvironment, Salvage, UriPath, UriScheme,
};
use crate::types::present_runtime;
use crate::{Backend, Capabilities, Error, ErrorKind, Limits, Options, Result};

/// The future returned by a [`BackendFactory`]'s `connect` and `version` functions.
pub type Connecting<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Describes a backend and opens its stores.
///
/// Each backend crate defines a `pub static FACTORY` and registers it with
/// `inventory::submit! { Registration(&FACTORY) }`.
#[derive(derive_more::Debug)]
#[debug("BackendFactory({} of {})", self.name, self.package)]
pub struct BackendFactory {
    /// The name that applications use to select the backend.
    pub name: &'static str,
    /// Alternative names for the backend, including those that portworx/kvdb uses.
    pub aliases: &'static [&'static str],
    /// The name that portworx/kvdb uses for the store's API, such as `etcdv3`. Returned by `kvdb::version`.
    pub api: &'static str,
    /// The crate's name and version, used to tell two linked versions apart.
    pub package: &'static str,
    /// The backend's capabilities, as far as they are known before connecting.
    pub capabilities: Capabilities,
    /// Returns the backend's limits, as far as they are known before connecting.
    pub limits: fn() -> Limits,
    /// Opens a store. Each endpoint is an address, a path or a name. An empty list selects the default endpoint.
    pub connect: fn(Vec<String>, Options) -> Connecting<Arc<dyn Backend>>,
    /// Returns the version of the store at the given endpoint.
    pub version: fn(String, Options) -> Connecting<String>,
}

impl BackendFactory {
    /// Opens a backend from `Options`, as an alternative to a config struct such as `ConsulConfig`.
    ///
    /// Pass the same options to [`Handle::open`](crate::Handle::open), which reads the options that are common to all
    /// stores, such as `timeout`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// let options = kvdb::Options::new().set("history_revisions", 100).set("timeout", "3s");
    /// let backend = kvdb_memory::FACTORY.open(&[], &options).await?;
    /// let kv = kvdb::Handle::open("mem", backend, "myapp", &options)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `InvalidConfig` if an option is unknown, if one of the store's own options is invalid, if
    /// `password_file` cannot be read, or if called outside a tokio runtime. The values of the common options are
    /// checked by `Handle::open`. If the backend fails to open the store, its error is returned unchanged.
    pub async fn open(&self, endpoints: &[String], options: &Options) -> Result<Arc<dyn Backend>> {
        present_runtime()?;
        (self.connect)(endpoints.to_vec(), options.clone().read_password_file()?).await
    }

    fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

/// The value that a backend crate submits to `inventory` to register its factory.
#[derive(Debug)]
pub struct Registration(pub &'static BackendFactory);

inventory::collect!(Registration);

static REGISTERED: RwLock<Vec<&'static BackendFactory>> = RwLock::new(Vec::new());

/// Registers a backend at run time.
///
/// Use this in tests, and in static libraries, where the linker discards `inventory` registrations. Registering the
/// same factory again has no effect.
///
/// # Errors
/// Returns `InvalidConfig` if another factory already uses this factory's name or one of its aliases.
pub fn register(factory: &'static BackendFactory) -> Result<()> {
    let mut added = REGISTERED.write();
    for present in submitted().chain(added.iter().copied()) {
        if std::ptr::eq(present, factory) {
            return Ok(());
        }
        if let Some(name) = std::iter::once(&factory.name).chain(factory.aliases).find(|name| present.has_name(name)) {
            return Err(clash(name, present, factory));
        }
    }
    added.push(factory);
    Ok(())
}

/// Returns all backends, sorted by name and without duplicates.
///
/// This includes the backends in `linked` (the `kvdb` crate's built-in list), those submitted to `inventory`, and those
/// registered at run time.
#[must_use]
pub fn factories(linked: &[&'static BackendFactory]) -> Vec<&'static BackendFactory> {
    distinct(linked.iter().copied().chain(submitted()).chain(REGISTERED.read().iter().copied()), |factory| factory.name)
}

fn submitted() -> impl Iterator<Item = &'static BackendFactory> {
    inventory::iter::<Registration>.into_iter().map(|registration| registration.0)
}

/// Returns each of the factories once, sorted by name.
pub(crate) fn distinct<F>(factories: impl Iterator<Item = &'static F>, name: fn(&F) -> &str) -> Vec<&'static F> {
    let mut seen = HashSet::new();
    let mut all: Vec<_> = factories.filter(|factory| seen.insert(std::ptr::from_ref(*factory))).collect();
    all.sort_by_key(|factory| name(factory));
    all
}

/// Looks up a backend by its name or an alias.
///
/// # Errors
/// Returns `InvalidConfig` if two factories use the name, and `UnknownBackend` if none does. In the latter case, the
/// message lists the available backends, unless `name` looks like a URI.
pub fn find(name: &str, linked: &[&'static BackendFactory]) -> Result<&'static BackendFactory> {
    let all = factories(linked);
    let mut found = all.iter().copied().filter(|factory| factory.has_name(name));
    match (found.next(), found.next()) {
        (Some(factory), None) => Ok(factory),
        (Some(one), Some(other)) => Err(clash(name, one, other)),
        // A URI may contain a password, so the message does not quote `name`.
        (None, _) if name.contains([':', '@', '=']) => Err(Error::new(
            ErrorKind::UnknownBackend,
            "the name of a store is a word such as `etcdv3`, not a URI; `kvdb::connect` takes a URI",
        )),
        (None, _) => {
            let known = all.iter().map(|factory| factory.name).collect::<Vec<_>>().join(", ");
            let known = if known.is_empty() { "none".to_owned() } else { known };
            let message = format!("`{}` is not linked in; linked are: {known}", name.escape_debug());
            Err(Error::new(ErrorKind::UnknownBackend, message))
        }
    }
}

fn clash(name: &str, one: &BackendFactory, other: &BackendFactory) -> Error {
    Error::new(
        ErrorKind::InvalidConfig,
        format!("two backends have the name `{name}`: {} and {}; link only one of them", one.package, other.package),
    )
}
