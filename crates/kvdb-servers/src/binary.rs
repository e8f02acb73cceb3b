//! Locates the server binaries.

use std::io;
use std::path::PathBuf;

/// The directory that `fetch.sh` unpacks into.
pub(crate) fn directory() -> PathBuf {
    match std::env::var_os("KVDB_SERVERS_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers")),
    }
}

/// Returns whether `fetch.sh` has provided a server, such as `etcd` or `zookeeper-3.8`. Even a server on `PATH` only
/// counts once `fetch.sh` has found it.
#[must_use]
pub fn is_fetched(server: &str) -> bool {
    directory().join(server).join("usr").is_dir()
}

/// The binary `name` of the package `package`.
pub(crate) fn find(package: &str, name: &str) -> io::Result<PathBuf> {
    let path = directory().join(package).join("usr/bin").join(name);
    if path.is_file() {
        return Ok(path);
    }
    let text = format!("there is no {name} at {}: run crates/kvdb-servers/fetch.sh {package}", path.display());
    Err(io::Error::new(io::ErrorKind::NotFound, text))
}

/// Returns the path of Prometheus's `promtool`.
///
/// # Errors
/// If `fetch.sh` has not provided it.
pub fn promtool() -> io::Result<PathBuf> {
    find("promtool", "promtool")
}
