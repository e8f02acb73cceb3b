use clap::Args;
use kvdb::prelude::*;
use kvdb::{Capabilities, ListOptions};
use serde_json::json;

use crate::arguments;
use crate::failure::Failure;
use crate::store::Context;

/// Delete the history before a revision
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb compact         keep only the current values
  kvdb compact 1200    keep the history since revision 1200

Older revisions can no longer be read, and watches cannot start there. Current keys and values stay. All domains share one \
history, and on etcd so do other programs. A file shrinks if its data then takes less than half of it.")]
pub(crate) struct Compact {
    /// The oldest revision to keep [default: the current one]
    #[arg(value_parser = arguments::revision)]
    revision: Option<u64>,
    /// Compact although a domain is set, which deletes the history of every domain
    #[arg(long)]
    whole_store: bool,
}

impl Compact {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let kv = context.kv().await?;
        let has_domain = !kv.info().domain.is_empty();
        if has_domain && !self.whole_store && kv.capabilities().contains(Capabilities::COMPACT) {
            let message = "all domains share one history, so this would also delete that of the others; add \
                           --whole-store to do it";
            return Err(Failure::Usage(message.to_owned()));
        }
        let revision = match self.revision {
            Some(revision) => Revision::new(revision),
            None => current_revision(kv).await?,
        };
        kv.compact(revision).await?;
        context.out.print(
            || json!({ "compacted": true, "revision": revision }),
            || format!("compacted to revision {revision}"),
        )
    }
}

/// Returns the store's current revision, taken from a minimal listing.
pub(super) async fn current_revision(kv: &Handle) -> Result<Revision, Failure> {
    let mut options = ListOptions::default();
    options.keys_only = true;
    options.limit = Some(1);
    Ok(kv.list_opts(Target::Tree(""), options).await?.collect().await?.revision)
}
