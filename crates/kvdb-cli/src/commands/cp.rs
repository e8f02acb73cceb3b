use clap::Args;
use kvdb::prelude::*;
use kvdb::recipes::Transfer;
use serde_json::json;

use super::Run;
use crate::failure::Failure;
use crate::key;
use crate::output::{count_keys, note};
use crate::store::Context;

/// Copy a key or a directory
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb cp config/color config/color.old
  kvdb cp --tree staging live --force    overwrite; other keys of live/ stay

It is one transaction if the keys fit into one, and tells you if not. Keys with a TTL or a lease are refused. Exits with 3 if there \
is nothing to copy, and with 4 if a key exists.")]
pub(crate) struct Cp {
    #[command(flatten)]
    keys: Keys,
}

/// The arguments of `cp` and `mv`.
#[derive(Debug, Args)]
pub(super) struct Keys {
    #[arg(value_parser = key::parse)]
    from: String,
    #[arg(value_parser = key::parse)]
    to: String,
    /// All keys below the directory FROM
    #[arg(long)]
    tree: bool,
    /// Overwrite keys that exist
    #[arg(long)]
    force: bool,
}

impl Run for Cp {
    async fn run(self, context: Context) -> Result<(), Failure> {
        self.keys.transfer(context, "copied", Transfer::copy).await
    }
}

impl Keys {
    pub(super) async fn transfer(
        self,
        context: Context,
        done: &str,
        run: impl AsyncFnOnce(Transfer) -> Result<kvdb::recipes::Transferred>,
    ) -> Result<(), Failure> {
        let of = if self.tree { Transfer::tree } else { Transfer::key };
        context
            .with_store(async |kv, out| {
                let result =
                    run(of(kv, &self.from, &self.to).overwrite(self.force)).await.map_err(|error| {
                        match error.kind() {
                            ErrorKind::AlreadyExists => Failure::with_hint(&error, "--force overwrites it"),
                            ErrorKind::NotFound if !self.tree => Failure::with_hint(&error, "a directory needs --tree"),
                            _ => error.into(),
                        }
                    })?;
                if !result.is_atomic && !out.is_json() {
                    note("the keys did not fit into one transaction, so they were copied first, in several steps");
                }
                out.print(
                    || json!({ done: result.keys, "atomic": result.is_atomic }),
                    || format!("{done} {}", count_keys(result.keys)),
                )
            })
            .await
    }
}
