use kvdb::Result;

use super::{Kvi, KviOptions};

/// The name of the memory store that every plain `mem:` endpoint opens.
const SHARED: &str = "hmetcd";

/// Opens a store.
///
/// `mem:` is one store in memory for the whole process. All handles share its data, which stays after the last one is closed.
/// `mem:name` is another such store for each name. `http://host:port`, `https://host:port` and `host:port` mean etcd at this
/// address, as in the Go package. Anything else is a URI of [`kvdb::connect`], such as `etcd://h1,h2/app`,
/// `consul://h1/app` or `redb:app.redb`. In contrast to the Go package, an unreachable store is an error.
///
/// `options` is an option string in the Go package's format (see [`KviOptions`]), an empty string, or a `KviOptions`.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// let kv = kvdb_compat::hmetcd::open("mem:", "lock_name=nightly").await?;
/// # kv.close().await }
/// ```
///
/// # Errors
/// Returns `UnknownBackend` naming the missing cargo feature, `InvalidConfig` for an invalid URI or option, or the
/// store's error.
///
/// # Cancel safety
/// If the future is dropped, nothing stays open.
pub async fn open(endpoint: &str, options: impl Into<KviOptions>) -> Result<Kvi> {
    let (mut settings, options) = options.into().split()?;
    let handle = match place(endpoint) {
        Place::Memory(uri) => kvdb::connect_with(&uri, options.set("keep", true)).await?,
        Place::Etcd(address) => {
            let domain = options.get("domain").unwrap_or_default().to_owned();
            kvdb::new("etcd", &domain, &[address], options.without("domain")).await?
        }
        Place::Uri(uri) => kvdb::connect_with(uri, options).await?,
    };
    settings.has_lock_layout = handle.engine().chosen_lock_layout().is_some();
    Ok(Kvi::with(handle, settings))
}

/// The kind of store that an endpoint of the Go package means.
#[derive(Debug, PartialEq, Eq)]
enum Place<'a> {
    Memory(String),
    Etcd(&'a str),
    Uri(&'a str),
}

fn place(endpoint: &str) -> Place<'_> {
    let (scheme, rest) = endpoint.split_once(':').unwrap_or((endpoint, ""));
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match scheme {
        "mem" => {
            let rest = rest.trim_start_matches('/');
            let named = !rest.is_empty() && !rest.starts_with('?');
            Place::Memory(format!("mem:{}{rest}", if named { "" } else { SHARED }))
        }
        "http" | "https" => Place::Etcd(endpoint),
        _ if is_port(rest) => Place::Etcd(endpoint),
        _ => Place::Uri(endpoint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_have_the_same_meaning_as_in_the_go_package() {
        for (endpoint, expected) in [
            ("mem", Place::Memory("mem:hmetcd".into())),
            ("mem:", Place::Memory("mem:hmetcd".into())),
            ("mem://", Place::Memory("mem:hmetcd".into())),
            ("mem:mine", Place::Memory("mem:mine".into())),
            ("mem:?timeout=1s", Place::Memory("mem:hmetcd?timeout=1s".into())),
            ("http://10.2.3.4:2379", Place::Etcd("http://10.2.3.4:2379")),
            ("https://cray-hmnfd-etcd-client:2379", Place::Etcd("https://cray-hmnfd-etcd-client:2379")),
            ("localhost:2379", Place::Etcd("localhost:2379")),
            ("etcd:2379", Place::Etcd("etcd:2379")),
            ("etcd://h1,h2/app", Place::Uri("etcd://h1,h2/app")),
            ("redb:app.redb", Place::Uri("redb:app.redb")),
            ("nothing", Place::Uri("nothing")),
        ] {
            assert_eq!(place(endpoint), expected, "{endpoint}");
        }
    }
}
