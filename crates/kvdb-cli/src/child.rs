//! Environment variables that pass the store and the enclosing lock to a child process.

use clap::Args;
use kvdb::{Fence, Revision, StoreUri};

use crate::failure::Failure;

/// The variable that names the store.
pub(crate) const URL: &str = "KVDB_URL";

/// The store URI that a parent kvdb passed on, without secrets. Shows that [`URL`] was not set by the user.
const OUTER: &str = "KVDB_JOB_STORE";

/// The fence of the innermost lock.
const FENCE: &str = "KVDB_FENCE";

/// Lists the holders of all enclosing locks, so that a nested kvdb can recognize them.
const HOLDERS: &str = "KVDB_JOB_HOLDERS";

/// Names and values of environment variables.
pub(crate) type Variables = Vec<(&'static str, String)>;

/// Returns whether an outer kvdb has set this value of [`URL`].
fn is_inherited(uri: &StoreUri) -> bool {
    std::env::var(OUTER).is_ok_and(|outer| outer == uri.clone().without_secrets().reveal())
}

/// If the store URI was inherited from a parent kvdb, removes the options that this command's arguments override.
pub(crate) fn without_overridden(uri: String, arguments: &[(&str, bool)]) -> String {
    let Some(inherited) = StoreUri::parse(&uri).ok().filter(is_inherited) else { return uri };
    arguments.iter().filter(|(_, is_set)| *is_set).fold(inherited, |uri, (name, _)| uri.without(name)).reveal()
}

/// Returns the variables that pass the store and domain to a child. `is_argument` means `uri` came from `--store`.
pub(crate) fn store(uri: &str, is_argument: bool, domain: Option<&str>) -> Variables {
    let Ok(mut uri) = StoreUri::parse(uri) else { return Vec::new() };
    if is_argument {
        let own = std::env::var(URL).unwrap_or_default();
        if !own.trim().is_empty() && !StoreUri::parse(&own).is_ok_and(|own| is_inherited(&own)) {
            // The user keeps the lock in one store and the data in another.
            return Vec::new();
        }
        uri = uri.without_secrets();
    }
    if let Some(domain) = domain {
        uri = uri.set("domain", domain);
    }
    let uri = uri.with_absolute_paths();
    vec![(URL, uri.reveal()), (OUTER, uri.without_secrets().reveal())]
}

/// Returns the variables for a child process that runs under the lock that `fence` belongs to.
pub(crate) fn under_lock(store: &Variables, fence: &Fence) -> Variables {
    let lock = [("KVDB_FENCING_TOKEN", fence.token().to_string()), (FENCE, fence.to_string())];
    store.iter().cloned().chain(lock).collect()
}

/// Like [`under_lock`], but also adds the lock holder or election leader to [`HOLDERS`].
pub(crate) fn as_holder(store: &Variables, fence: &Fence, id: &str) -> Variables {
    let holders = std::env::var(HOLDERS).unwrap_or_default() + &holder_text(fence.token(), id);
    [under_lock(store, fence), vec![(HOLDERS, holders)]].concat()
}

/// Returns whether this process was started under a parent kvdb's lock or leadership.
pub(crate) fn is_nested() -> bool {
    std::env::var_os(HOLDERS).is_some()
}

/// Returns whether this process was started under the holder with this token and id.
pub(crate) fn runs_under(token: Revision, id: &str) -> bool {
    std::env::var(HOLDERS).is_ok_and(|holders| holders.contains(&holder_text(token, id)))
}

fn holder_text(token: Revision, id: &str) -> String {
    format!("[{token} {id}]")
}

/// The option `--fenced`.
#[derive(Debug, Args)]
pub(crate) struct Fenced {
    /// Only while the `kvdb lock`, `elect` or `queue work` around this command holds its lock or job
    #[arg(long)]
    fenced: bool,
}

impl Fenced {
    /// Returns the fence if the option is set.
    pub(crate) fn fence(&self) -> Result<Option<Fence>, Failure> {
        let no_lock =
            || Failure::Usage("--fenced needs a lock: run this command by `kvdb lock NAME -- COMMAND`".to_owned());
        self.fenced.then(|| Ok(std::env::var(FENCE).map_err(|_| no_lock())?.parse()?)).transpose()
    }
}
