use clap::Args;
use kvdb::backend::BackendFactory;
use serde_json::json;

use super::backends::is_file;
use crate::failure::Failure;
use crate::store::Context;

/// Print the versions of kvdb and of the store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb version
  kvdb --store redb:app.redb version

The version of the store is printed if --store or KVDB_URL names one. On an etcd with users, only root can read it.")]
pub(crate) struct Version {}

impl Version {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (command, commit) = (env!("CARGO_PKG_VERSION"), option_env!("KVDB_COMMIT"));
        let backends = kvdb::backends();
        // Query the store only if the user named one, because the default file may not exist.
        let queried: Result<_, Failure> = match &context.store {
            Some(uri) => async { Ok(Some(kvdb::version_at(uri, context.options(uri)?).await?)) }.await,
            None => Ok(None),
        };
        let store = queried.as_ref().ok().and_then(Option::as_ref);
        context.out.print(
            || {
                json!({
                    "kvdb": command,
                    "commit": commit,
                    "backends": backends.iter().map(|backend| backend.package).collect::<Vec<_>>(),
                    "store": store.map(|store| json!({ "api": store.api, "server": store.server })),
                })
            },
            || {
                let commit = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
                let mut lines = vec![format!("kvdb {command}{commit}")];
                lines.extend(backends.iter().map(|backend| format!("backend {}: {}", backend.name, backend.package)));
                lines.extend(store.map(|store| store_line(store, &backends)));
                lines.join("\n")
            },
        )?;
        queried.map(drop)
    }
}

/// A file store has no server. Its API is named `boltv1` for portworx/kvdb programs, but the file is not a bolt file.
fn store_line(store: &kvdb::Version, backends: &[&BackendFactory]) -> String {
    match backends.iter().find(|backend| is_file(backend) && backend.api == store.api) {
        Some(file) => format!("store: a file, opened by {}", file.package),
        None => format!("store: API {}, {}", store.api, store.server),
    }
}
