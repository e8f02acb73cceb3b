use clap::Args;
use kvdb::ListOptions;
use kvdb::prelude::*;
use serde_json::json;

use super::Run;
use crate::arguments;
use crate::failure::Failure;
use crate::store::Context;

/// Delete the history before a revision
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb compact         keep only the current values
  kvdb compact 1200    keep the history since revision 1200

Older revisions can no longer be read, and watches cannot start there. Current keys and values stay. On etcd this also \
affects other domains and programs, because the whole cluster has one history. A file shrinks if its data then takes less \
than half of it.")]
pub(crate) struct Compact {
    /// The oldest revision to keep [default: the current one]
    #[arg(value_parser = arguments::revision)]
    revision: Option<u64>,
}

impl Run for Compact {
    async fn run(self, context: Context) -> Result<(), Failure> {
        context
            .with_store(async |kv, out| {
                let revision = match self.revision {
                    Some(revision) => Revision::new(revision),
                    None => current_revision(kv).await?,
                };
                kv.compact(revision).await?;
                out.print(
                    || json!({ "compacted": true, "revision": revision }),
                    || format!("compacted to revision {revision}"),
                )
            })
            .await
    }
}

/// Returns the store's current revision, taken from a minimal listing.
pub(super) async fn current_revision(kv: &Handle) -> Result<Revision, Failure> {
    let mut options = ListOptions::default();
    options.keys_only = true;
    options.limit = Some(1);
    Ok(kv.list_opts(Target::Tree(""), options).await?.collect().await?.revision)
}
