//! The backends and wrappers in this build, and a hint for those that are missing.

use kvdb_core::registry::{self, BackendFactory, Conventions, UriScheme};
use kvdb_core::wrapper::{WrapperFactory, register_wrapper, wrapper_factories};
use kvdb_core::{Error, ErrorKind, Result};

/// A store of this project.
struct Store {
    feature: &'static str,
    /// The name of its backend, then the aliases and further schemes. A hint needs them when the store is not linked in.
    names: &'static [&'static str],
    /// Named here in addition to `inventory`, because a linker drops a crate that nothing names.
    conventions: &'static [Conventions],
}

macro_rules! store {
    ($feature:literal, $backend:ident, $names:expr) => {
        Store {
            feature: $feature,
            names: &$names,
            conventions: &[
                #[cfg(feature = $feature)]
                $backend::CONVENTIONS,
            ],
        }
    };
}

/// All stores of this project, also those that are not in this build.
static STORES: &[Store] = &[
    store!("consul", kvdb_consul, ["consul", "consulv1", "consul-kv"]),
    store!("etcd", kvdb_etcd, ["etcdv3", "etcd", "etcdv3-kv"]),
    store!("memory", kvdb_memory, ["mem", "memory", "memv1", "kv-mem"]),
    store!("postgres", kvdb_postgres, ["postgres", "postgresql", "pg"]),
    store!("redb", kvdb_redb, ["redb", "file", "boltv1", "bolt-kv"]),
    store!("redis", kvdb_redis, ["redis", "valkey", "rediss", "valkeys", "unix"]),
    store!("zookeeper", kvdb_zookeeper, ["zookeeper", "zk", "zookeeperv1", "zookeeper-kv"]),
];

fn linked_conventions() -> impl Iterator<Item = &'static Conventions> {
    STORES.iter().flat_map(|store| store.conventions)
}

fn store_named(name: &str) -> Option<&'static Store> {
    STORES.iter().find(|store| store.names.contains(&name))
}

fn linked() -> Vec<&'static BackendFactory> {
    linked_conventions().map(|conventions| conventions.factory).collect()
}

/// The wrappers, listed for the same reason.
static WRAPPERS: &[&WrapperFactory] = &[
    #[cfg(feature = "log")]
    &kvdb_log::FACTORY,
    #[cfg(feature = "metrics")]
    &kvdb_metrics::FACTORY,
    #[cfg(feature = "no-quorum")]
    &kvdb_no_quorum::FACTORY,
    #[cfg(feature = "tracing")]
    &kvdb_tracing::FACTORY,
];

/// Returns the wrappers that [`Handle::add_wrapper`](kvdb_core::Handle::add_wrapper) can add, sorted by name.
///
/// The list includes wrappers enabled by the Cargo features `log`, `metrics`, `no-quorum` and `tracing`, as well as any
/// registered at run time.
///
/// ```
/// for wrapper in kvdb::wrappers() {
///     println!("{}", wrapper.name);
/// }
/// ```
#[must_use]
pub fn wrappers() -> Vec<&'static WrapperFactory> {
    // If two wrappers have the same name, opening a handle returns the error.
    let _ = register_wrappers();
    wrapper_factories()
}

/// Registers the linked wrappers for all handles. Called before a handle is opened.
pub(crate) fn register_wrappers() -> Result<()> {
    WRAPPERS.iter().try_for_each(|factory| register_wrapper(factory))
}

/// Returns the backends that [`crate::new`] and [`crate::connect`] can open, sorted by name.
///
/// The list includes backends enabled by Cargo features, as well as any registered at run time.
///
/// ```
/// assert!(kvdb::backends().iter().any(|backend| backend.name == "mem"));
/// ```
#[must_use]
pub fn backends() -> Vec<&'static BackendFactory> {
    registry::factories(&linked())
}

/// Returns a backend's help text and its rules for interpreting URIs and environment variables.
#[must_use]
pub fn conventions(backend: &'static BackendFactory) -> Conventions {
    Conventions::find(backend, &linked_conventions().copied().collect::<Vec<_>>())
}

/// Returns the backend with this name.
///
/// # Errors
/// `UnknownBackend` with the known names, and the cargo feature that adds the missing one; `InvalidConfig` if two backends
/// have the name.
pub(crate) fn find(name: &str) -> Result<&'static BackendFactory> {
    registry::find(name, &linked()).map_err(|error| match (error.kind(), hint(name)) {
        (ErrorKind::UnknownBackend, Some(hint)) => {
            Error::new(ErrorKind::UnknownBackend, format!("{}; {hint}", error.message()))
        }
        _ => error,
    })
}

/// Returns the backend that declares this scheme in its conventions, unless a backend has it as its name.
pub(crate) fn further_scheme(scheme: &str) -> Option<(&'static BackendFactory, UriScheme)> {
    let mut all =
        backends().into_iter().flat_map(|factory| conventions(factory).schemes.iter().map(move |it| (factory, *it)));
    all.find(|(_, known)| known.name().eq_ignore_ascii_case(scheme)).filter(|_| find(scheme).is_err())
}

/// Returns the backend with this scheme, in any case.
pub(crate) fn find_scheme(scheme: &str) -> Result<&'static BackendFactory> {
    if let Some((factory, _)) = further_scheme(scheme) {
        return Ok(factory);
    }
    let mut names = backends().into_iter().flat_map(|factory| factory.aliases.iter().chain([&factory.name]));
    let lower = scheme.to_ascii_lowercase();
    let name = names.find(|name| name.eq_ignore_ascii_case(scheme)).map_or(lower.as_str(), |name| name);
    find(scheme).or_else(|_| find(name))
}

/// Returns the cargo feature that adds the backend with this name.
#[doc(hidden)] // For the command `kvdb`, whose features have the same names.
#[must_use]
pub fn feature_of(name: &str) -> Option<&'static str> {
    store_named(name).map(|store| store.feature)
}

/// The name of etcd v2 in portworx/kvdb. Programs also pass it to `Version`, to find out which API an etcd has.
pub(crate) const ETCD_V2: &str = "etcd-kv";

fn hint(name: &str) -> Option<String> {
    if name == ETCD_V2 {
        return Some("that name means etcd v2, which portworx/kvdb removed in April 2024; use `etcdv3-kv`".to_owned());
    }
    let Store { feature, names, conventions } = store_named(name)?;
    let first = names.first()?;
    if conventions.iter().flat_map(|it| it.schemes).any(|scheme| scheme.name() == name) {
        return Some(format!("`{name}://` begins a URI, and the name of that store is `{first}`"));
    }
    Some(format!("the cargo feature `{feature}` of the package `kvdb-client` adds `{first}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_name_lists_the_linked_backends() {
        let error = find("nosuch").unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::UnknownBackend);
        for factory in backends() {
            assert!(error.to_string().contains(factory.name), "{error}");
        }
    }

    #[test]
    fn a_missing_backend_has_a_hint_with_its_cargo_feature() {
        assert!(hint("zk").unwrap().contains("cargo feature `zookeeper`"));
        assert!(hint("file").unwrap().contains("cargo feature `redb`"));
        assert!(hint("etcd").unwrap().contains("cargo feature `etcd`"));
        assert!(hint("memv1").unwrap().contains("cargo feature `memory`"));
        assert_eq!(hint("nosuch"), None);
    }

    #[test]
    fn the_linked_backends_have_the_listed_names() {
        for store in STORES {
            for name in store.names {
                let found = find_scheme(name).ok().map(|factory| factory.name);
                assert_eq!(found, store.conventions.first().map(|_| store.names[0]), "{name}");
            }
        }
    }
}
