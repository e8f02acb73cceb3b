//! Opens the store that the command line names, and closes it again.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvdb::{Error, ErrorKind, Handle, Kvdb as _, ListOptions, Operation, Options, Retry, Target};

use crate::failure::Failure;
use crate::output::{Output, note};
use crate::slashes::{self, Subject};
use crate::{file_owner, notices, outage};

/// The store if neither `--store` nor KVDB_URL names one.
const DEFAULT_STORE: &str = "redb:kvdb.redb";

/// How long a command waits for a file that another process has open: longer than short commands take.
const FILE_WAIT: Duration = Duration::from_secs(2);

/// The pause between two attempts to open such a file.
const FILE_RETRY: Duration = Duration::from_millis(20);

/// The URI without its options and its user, which may contain secrets.
pub(crate) fn without_secrets(uri: &str) -> Cow<'_, str> {
    let (place, options) = uri.split_once('?').unwrap_or((uri, ""));
    let Some((scheme, hosts)) = place.split_once("://").filter(|(_, hosts)| !hosts.starts_with('/')) else {
        return place.into();
    };
    match hosts.rsplit_once('@') {
        Some((_, hosts)) => format!("{scheme}://{hosts}").into(),
        // The `?` may belong to a password that is not percent-encoded.
        None if options.contains('@') => format!("{scheme}:").into(),
        None => place.into(),
    }
}

/// The store as messages name it: `etcd 10.0.0.1:2379`, `redb app.redb`.
pub(crate) fn describe(uri: &str) -> String {
    let uri = without_secrets(uri);
    let (scheme, place) = uri.split_once(':').unwrap_or((&uri, ""));
    let place = match place.strip_prefix("//") {
        Some(path) if path.starts_with('/') => path,
        Some(hosts) => hosts.split('/').next().unwrap_or_default(),
        None => place,
    };
    format!("{} {place}", scheme.split('+').next().unwrap_or(scheme)).trim_end().to_owned()
}

/// The URI for an etcd whose client URL somebody gave.
fn etcd_uri(url: &str) -> Option<String> {
    let (scheme, place) = url.split_once("://")?;
    match scheme {
        "http" => Some(format!("etcd://{place}")),
        "https" => Some(format!("etcd+https://{place}")),
        _ => None,
    }
}

/// The failure to open a store, with the next step: how to install the command with a store that this build does not have,
/// and which process has a file open.
pub(crate) fn not_opened(uri: &str, error: Error) -> Failure {
    match error.kind() {
        ErrorKind::UnknownBackend => {}
        ErrorKind::AlreadyOpen => return Failure::with_hint(&error, &file_owner(uri)),
        _ => return error.into(),
    }
    if let Some(uri) = etcd_uri(&without_secrets(uri)) {
        return Failure::with_hint(&error, &format!("for etcd, write {uri}"));
    }
    let name = uri.split([':', '+']).next().unwrap_or_default();
    let Some(feature) = kvdb::feature_of(name) else { return error.into() };
    let message = format!(
        "this kvdb was built without `{name}`; in a clone of the repository, `cargo install --path crates/kvdb-cli \
         --features {feature}` installs it with `{name}`"
    );
    Error::new(ErrorKind::UnknownBackend, message).with_operation(Operation::Connect).into()
}

/// Returns a text that names the process that has the store's file open, or explains how to find it.
fn file_owner(uri: &str) -> String {
    let path = uri.split('?').next().and_then(|place| place.split_once(':')).map_or("", |(_, path)| path);
    let path = Path::new(path.strip_prefix("//").unwrap_or(path));
    match file_owner::find(path) {
        Some(process) => format!("{process} has it open"),
        None => format!("`lsof {}` shows the process that has it open", path.display()),
    }
}

/// Whether the store is a file.
pub(crate) fn is_file(uri: &str) -> bool {
    is_backend(uri, "redb")
}

fn is_backend(uri: &str, wanted: &str) -> bool {
    let name = uri.split(':').next().unwrap_or_default();
    kvdb::backends()
        .iter()
        .any(|backend| backend.name == wanted && (backend.name == name || backend.aliases.contains(&name)))
}

/// Whether a URI sets this option.
pub(crate) fn has_option(uri: &str, name: &str) -> bool {
    let options = uri.split_once('?').map_or("", |(_, options)| options);
    options.split('&').any(|option| option.split('=').next() == Some(name))
}

/// Whether a URI sets the domain: as an option, or as the path after its hosts.
fn has_domain(uri: &str) -> bool {
    let place = uri.split('?').next().unwrap_or_default();
    let hosts = place.split_once("://").filter(|(_, hosts)| !hosts.starts_with('/'));
    has_option(uri, "domain")
        || hosts.is_some_and(|(_, hosts)| hosts.split_once('/').is_some_and(|(_, path)| !path.is_empty()))
}

/// What to do if the store is a file that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingFile {
    /// Create it: for commands that write.
    Create,
    /// Fail, because the name is probably mistyped: for commands that read.
    Refuse,
    /// Use an empty store in memory: for a dry run, and for commands that no file can carry out.
    Empty,
}

/// The options that all commands have, and the way to open the store.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) store: Option<String>,
    pub(crate) domain: Option<String>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) log: Option<PathBuf>,
    pub(crate) missing_file: MissingFile,
    /// Whether the command keeps running while the store cannot be reached.
    pub(crate) outlasts_outages: bool,
    pub(crate) out: Output,
    pub(crate) subject: Option<Subject>,
    /// The hint about stray slashes. With `--json` it is printed last, so that an error stays one document.
    pub(crate) hint: Arc<OnceLock<String>>,
}

impl Context {
    pub(crate) fn uri(&self) -> &str {
        self.store.as_deref().unwrap_or(DEFAULT_STORE)
    }

    /// The options of the command line, which are added to those of this URI.
    ///
    /// # Errors
    /// If the URI has one of them, too: it would override the one of the command line.
    pub(crate) fn options(&self, uri: &str) -> Result<Options, Failure> {
        let twice =
            |name: &str| Failure::Usage(format!("`--{name}` and the store's URI both set the {name}: leave one out"));
        let mut options = Options::new();
        if let Some(domain) = &self.domain {
            if has_domain(uri) {
                return Err(twice("domain"));
            }
            options = options.set("domain", domain);
        }
        if let Some(timeout) = self.timeout {
            if has_option(uri, "timeout") {
                return Err(twice("timeout"));
            }
            options = options.timeout(timeout);
        }
        notices::report(self.out);
        if is_backend(uri, "postgres") && !has_option(uri, "create") {
            // A command that only reads creates nothing.
            options = options.set("create", "on-write");
        }
        Ok(options)
    }

    /// Opens the store. Short commands that use one file at the same time wait for each other.
    pub(crate) async fn open(&self) -> Result<Handle, Failure> {
        self.open_within(FILE_WAIT).await
    }

    /// Opens the store, and waits up to `wait` for a file that another process has open.
    pub(crate) async fn open_within(&self, wait: Duration) -> Result<Handle, Failure> {
        Box::pin(slashes::open_with_hint(self, || self.open_when_free(wait))).await
    }

    async fn open_when_free(&self, wait: Duration) -> Result<Handle, Failure> {
        let quietly = wait.min(FILE_WAIT);
        let mut opened = self.open_uri(self.uri(), quietly, self.missing_file).await;
        if quietly < wait
            && let Err(Failure::Store(error)) = &opened
            && *error.kind() == ErrorKind::AlreadyOpen
        {
            note(&format!("waiting for the file of the store; {}", file_owner(self.uri())));
            opened = self.open_uri(self.uri(), wait.saturating_sub(quietly), self.missing_file).await;
        }
        match opened {
            Err(Failure::Store(error)) if *error.kind() == ErrorKind::StoreNotFound => {
                Err(Failure::with_hint(&error, "name the store with --store or KVDB_URL; `kvdb put` creates a file"))
            }
            opened => opened,
        }
    }

    /// Opens a copy of the store's file, which another process has open.
    pub(crate) async fn open_copy(&self) -> Result<Handle, Failure> {
        Ok(self.connect(self.uri(), self.options(self.uri())?.set("copy", true)).await?)
    }

    async fn open_uri(&self, uri: &str, wait: Duration, missing_file: MissingFile) -> Result<Handle, Failure> {
        let mut options = self.options(uri)?;
        if missing_file != MissingFile::Create && is_file(uri) && !has_option(uri, "create") {
            options = options.set("create", false);
        }
        let started = Instant::now();
        let kv = loop {
            match self.connect(uri, options.clone()).await {
                // This polls, because there is no notification when the other process closes the file.
                Err(error) if *error.kind() == ErrorKind::AlreadyOpen && started.elapsed() < wait => {
                    tokio::time::sleep(FILE_RETRY.min(wait.saturating_sub(started.elapsed()))).await;
                }
                Err(error) if *error.kind() == ErrorKind::StoreNotFound && missing_file == MissingFile::Empty => {
                    break kvdb::connect_with("mem:", self.options("mem:")?).await?;
                }
                opened => break opened.map_err(|error| not_opened(uri, error))?,
            }
        };
        if let Some(path) = &self.log {
            let path = path.to_str().ok_or_else(|| Failure::Usage("the name of the log is not UTF-8".to_owned()))?;
            kv.add_wrapper("log", &Options::new().set("log_path", path))?;
        }
        Ok(kv)
    }

    /// Connects, within `--timeout` if that is set.
    async fn connect(&self, uri: &str, options: Options) -> kvdb::Result<Handle> {
        // Reading a large file takes a while, which is no outage.
        let options = if is_file(uri) { options } else { outage::report(self, uri, options) };
        let connecting = kvdb::connect_with(uri, options);
        let Some(limit) = self.timeout else { return connecting.await };
        tokio::time::timeout(limit, connecting).await.unwrap_or_else(|_| {
            let error = Error::new(ErrorKind::Timeout, format!("no reply within {limit:?}"));
            Err(error.with_retry(Retry::Safe).with_operation(Operation::Connect))
        })
    }

    /// Opens the store, runs `work` on it and closes it, also if `work` fails: that gives back leases, locks and the
    /// file.
    pub(crate) async fn with_store<T>(
        self,
        work: impl AsyncFnOnce(&Handle, Output) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let kv = self.open().await?;
        let outcome = work(&kv, self.out).await;
        close(&kv, outcome).await
    }

    /// Does the same with two stores that the command names instead of `--store`. The first one is only read.
    pub(crate) async fn with_two_stores<T>(
        self,
        (first, second): (&str, &str),
        work: impl AsyncFnOnce(&Handle, &Handle, Output) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let first = self.open_uri(first, FILE_WAIT, MissingFile::Refuse).await?;
        let outcome = match self.open_uri(second, FILE_WAIT, self.missing_file).await {
            Ok(second) => {
                let outcome = work(&first, &second, self.out).await;
                close(&second, outcome).await
            }
            Err(failure) => Err(failure),
        };
        close(&first, outcome).await
    }
}

/// Closes the store. Returns the failure of the work before that of closing.
pub(crate) async fn close<T>(kv: &Handle, outcome: Result<T, Failure>) -> Result<T, Failure> {
    let closed = kv.close().await;
    let value = outcome?;
    match closed {
        // The work is done, and must not be reported as failed. Only leases are left, and they expire.
        Err(error) if error.is_transient() => note(&format!("{error}; what this command held ends with its TTL")),
        closed => closed?,
    }
    Ok(value)
}

/// What to do if [`PlainLayout::has_data`].
pub(crate) const USE_PLAIN_LAYOUT: &str =
    "another program stored data there: add `?layout=plain` to the URI of the store to use it";

/// The same ZooKeeper store, opened so that it shows the data of other programs.
#[derive(Debug)]
pub(crate) struct PlainLayout {
    uri: String,
    options: Options,
}

impl PlainLayout {
    /// Prepares to open it; this does not connect.
    pub(crate) fn new(context: &Context) -> Result<Self, Failure> {
        let uri = context.uri().to_owned();
        Ok(Self { options: context.options(&uri)?.set("layout", "plain"), uri })
    }

    /// Whether other programs stored data that `kv` does not show. Call it only if `kv` found nothing, because it
    /// connects again.
    pub(crate) async fn has_data(self, kv: &Handle, target: Target<'_>) -> bool {
        if kv.info().backend != "zookeeper" {
            return false;
        }
        let Ok(plain) = kvdb::connect_with(&self.uri, self.options).await else { return false };
        let found = async { plain.list_opts(target, ListOptions::default()).await?.collect().await }.await;
        // This only serves a hint, so errors do not matter.
        let _ = plain.close().await;
        found.is_ok_and(|listing| listing.pairs.iter().any(|pair| !pair.value.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_is_found_in_a_uri() {
        for (uri, has) in [
            ("etcd://h/app", true),
            ("etcd://h1,h2//registry?timeout=1s", true),
            ("redb:/var/lib/app.redb?domain=app", true),
            ("etcd://h/", false),
            ("etcd://h", false),
            ("redb:///var/lib/app.redb", false),
            ("mem:", false),
        ] {
            assert_eq!(has_domain(uri), has, "{uri}");
        }
    }

    #[test]
    fn a_store_is_described_by_its_kind_and_place_without_secrets() {
        for (uri, shown) in [
            ("etcd://me:canary@h:1,h:2/app?timeout=1s", "etcd h:1,h:2"),
            ("etcd+https://me:canary@h1,h2/app?ca_file=x", "etcd h1,h2"),
            ("consul:", "consul"),
            ("redb:kvdb.redb", "redb kvdb.redb"),
            ("redb:///var/a.redb?create=false", "redb /var/a.redb"),
            ("mem:", "mem"),
        ] {
            assert_eq!(describe(uri), shown, "{uri}");
        }
    }

    #[test]
    fn a_store_that_this_build_does_not_have_can_be_installed() {
        let failure = |uri| not_opened(uri, Error::new(ErrorKind::UnknownBackend, "unknown"));
        for (uri, feature) in [("etcd://h/app", "etcd"), ("etcd+https://h", "etcd"), ("zk://h", "zookeeper")] {
            let message = failure(uri).message().unwrap_or_default();
            let command = format!("`cargo install --path crates/kvdb-cli --features {feature}`");
            assert!(message.contains(&command), "{uri}: {message}");
        }
        assert!(!failure("nope:").message().unwrap_or_default().contains("cargo"));
    }

    #[test]
    fn secrets_are_left_out_of_a_uri() {
        for (uri, shown) in [
            ("redb:a@b.redb?durability=none", "redb:a@b.redb"),
            ("redb:///var/a@b.redb", "redb:///var/a@b.redb"),
            ("etcd+https://h:1,h:2/app?username=me&password=canary", "etcd+https://h:1,h:2/app"),
            ("consul://h?acl_token=canary", "consul://h"),
            ("etcd://me:canary@h:1,h:2/app", "etcd://h:1,h:2/app"),
            ("etcd://me:can/ary@h", "etcd://h"),
            ("etcd://me:can@ary@h", "etcd://h"),
            ("etcd://me:canary?x@h", "etcd:"),
            ("etcd://me:can?ary=x@h", "etcd:"),
        ] {
            assert_eq!(without_secrets(uri), shown, "{uri}");
        }
    }
}
