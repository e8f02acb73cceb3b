//! The known backends: those linked into this program, and those registered at run time.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, RwLock};

pub use super::conventions::{Conventions, Environment, ReadEnvironment, UriPath, UriScheme};
use crate::types::present_runtime;
use crate::{Backend, Capabilities, Error, ErrorKind, Limits, Options, Result};

/// The future of a [`BackendFactory`].
pub type Connecting<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Opens the stores of one backend. Each backend crate has one as `pub static FACTORY` and submits it with
/// `inventory::submit! { Registration(&FACTORY) }`.
pub struct BackendFactory {
    /// The name that apps use.
    pub name: &'static str,
    /// Other names for it, including those of portworx/kvdb.
    pub aliases: &'static [&'static str],
    /// The name of its API in portworx/kvdb, such as `etcdv3`. `kvdb::version` returns it.
    pub api: &'static str,
    /// The crate and its version. It distinguishes two linked versions.
    pub package: &'static str,
    /// The capabilities of a store of this kind, as far as they are known without a store.
    pub capabilities: Capabilities,
    /// The limits of a store of this kind, as far as they are known without a store.
    pub limits: fn() -> Limits,
    /// Opens a store. An endpoint is an address, a path or a name. No endpoint means the default one.
    pub connect: fn(Vec<String>, Options) -> Connecting<Arc<dyn Backend>>,
    /// Returns the version of the store behind one endpoint.
    pub version: fn(String, Options) -> Connecting<String>,
}

impl fmt::Debug for BackendFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackendFactory({} of {})", self.name, self.package)
    }
}

impl BackendFactory {
    /// Opens a backend with any option of its store. A config struct, such as `ConsulConfig`, has only some of the options.
    ///
    /// Pass the same options to [`Handle::open`](crate::Handle::open), which reads those of every store, such as `timeout`.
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
    /// `InvalidConfig` for an unknown or invalid option, or outside a tokio runtime; the errors of the backend.
    pub async fn open(&self, endpoints: &[String], options: &Options) -> Result<Arc<dyn Backend>> {
        present_runtime()?;
        (self.connect)(endpoints.to_vec(), options.clone().read_password_file()?).await
    }

    fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

/// A backend crate submits this to `inventory`.
#[derive(Debug)]
pub struct Registration(pub &'static BackendFactory);

inventory::collect!(Registration);

static REGISTERED: RwLock<Vec<&'static BackendFactory>> = RwLock::new(Vec::new());

/// Registers a backend at run time: for static libraries, where the linker drops what `inventory` collects, and for
/// tests. It is Ok to register the same factory twice.
///
/// # Errors
/// `InvalidConfig` if another factory has one of its names.
pub fn register(factory: &'static BackendFactory) -> Result<()> {
    let mut added = REGISTERED.write().unwrap_or_else(std::sync::PoisonError::into_inner);
    let submitted = inventory::iter::<Registration>.into_iter().map(|registration| registration.0);
    for present in submitted.chain(added.iter().copied()) {
        if std::ptr::eq(present, factory) {
            return Ok(());
        }
        let names = std::iter::once(&factory.name).chain(factory.aliases);
        if let Some(name) = names.into_iter().find(|name| present.has_name(name)) {
            return Err(clash(name, present, factory));
        }
    }
    added.push(factory);
    Ok(())
}

/// Returns all backends, sorted by name: `linked` (the list of the facade), those submitted to `inventory`, and those
/// registered at run time. Each factory is returned once.
#[must_use]
pub fn factories(linked: &[&'static BackendFactory]) -> Vec<&'static BackendFactory> {
    let added = REGISTERED.read().unwrap_or_else(std::sync::PoisonError::into_inner);
    let submitted = inventory::iter::<Registration>.into_iter().map(|registration| registration.0);
    let mut all: Vec<&'static BackendFactory> = Vec::new();
    for factory in linked.iter().copied().chain(submitted).chain(added.iter().copied()) {
        if !all.iter().any(|known| std::ptr::eq(*known, factory)) {
            all.push(factory);
        }
    }
    all.sort_by_key(|factory| factory.name);
    all
}

/// Returns the backend with this name.
///
/// # Errors
/// `UnknownBackend` lists the known ones. `InvalidConfig` if two factories have the name.
pub fn find(name: &str, linked: &[&'static BackendFactory]) -> Result<&'static BackendFactory> {
    let all = factories(linked);
    let mut found = all.iter().copied().filter(|factory| factory.has_name(name));
    match (found.next(), found.next()) {
        (Some(factory), None) => Ok(factory),
        (Some(one), Some(other)) => Err(clash(name, one, other)),
        // A URI may have a password, so the message does not repeat it.
        (None, _) if name.contains([':', '@', '=']) => Err(Error::new(
            ErrorKind::UnknownBackend,
            "the name of a store is a word such as `etcdv3`, not a URI; `kvdb::connect` takes a URI",
        )),
        (None, _) => {
            let known = all.iter().map(|factory| factory.name).collect::<Vec<_>>().join(", ");
            let known = if known.is_empty() { "none".to_owned() } else { known };
            Err(Error::new(
                ErrorKind::UnknownBackend,
                format!("`{}` is not linked in; linked are: {known}", name.escape_debug()),
            ))
        }
    }
}

fn clash(name: &str, one: &BackendFactory, other: &BackendFactory) -> Error {
    Error::new(
        ErrorKind::InvalidConfig,
        format!("two backends have the name `{name}`: {} and {}; link only one of them", one.package, other.package),
    )
}
