use clap::Args;
use kvdb::prelude::*;
use kvdb::recipes::{Transfer, TransferProgress};
use serde_json::json;
use tokio::sync::watch;

use crate::empty_directory;
use crate::failure::Failure;
use crate::key;
use crate::output::{count_keys, note};
use crate::signals::Signals;
use crate::store::Context;
use crate::terminal::progress_bar;

/// Copy a key or a directory
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb cp config/color config/color.old
  kvdb cp config/color backup/           writes backup/color
  kvdb cp --tree staging live --force    overwrite; other keys of live/ stay

It is one transaction if the keys fit into one, and tells you if not. Keys with a TTL or a lease are refused. Exits with 3 if there \
is nothing to copy, and with 4 if a key exists. If it is interrupted, the same command continues.")]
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

impl Cp {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        self.keys.transfer(context, "copied", Transfer::copy).await
    }
}

impl Keys {
    pub(super) async fn transfer(
        self,
        context: &Context,
        done: &str,
        run: impl AsyncFnOnce(Transfer) -> Result<kvdb::recipes::Transferred>,
    ) -> Result<(), Failure> {
        let of = if self.tree { Transfer::tree } else { Transfer::key };
        let kv = context.kv().await?;
        let out = context.out;
        let mut signals = Signals::listen()?;
        let bar = progress_bar(Some(0), "keys");
        let shown = bar.clone();
        let (sender, last) = watch::channel(None);
        let transfer = of(kv, &self.from, &self.target(kv)).overwrite(self.force).resume().on_progress(move |step| {
            // For a move, the bar fills twice: once for the copies and once for the deletions.
            shown.set_length(step.keys);
            shown.set_position(if step.copied < step.keys { step.copied } else { step.deleted });
            sender.send_replace(Some(*step));
        });
        let result = signals.interrupt(async { run(transfer).await.map_err(|error| self.explain(error)) }).await;
        bar.finish_and_clear();
        if signals.received {
            note(&format!("interrupted{}; run the same command again to continue", state(*last.borrow())));
        }
        if self.tree && matches!(&result, Err(Failure::Store(error)) if *error == ErrorKind::NotFound) {
            empty_directory::explain(context, &[kv], &self.from, "leave out --tree").await;
        }
        let result = result?;
        if !result.is_atomic && !out.is_json() {
            note("the keys did not fit into one transaction, so they were copied first, in several steps");
        }
        out.print(
            || json!({ done: result.keys, "atomic": result.is_atomic }),
            || format!("{done} {}", count_keys(result.keys)),
        )
    }

    fn explain(&self, error: Error) -> Failure {
        match error.kind() {
            ErrorKind::AlreadyExists => Failure::with_hint(&error, "--force overwrites it"),
            ErrorKind::NotFound if !self.tree => Failure::with_hint(&error, "a directory needs --tree"),
            _ => error.into(),
        }
    }

    /// Returns where to write. A single key keeps its name if TO is a directory.
    fn target(&self, kv: &Handle) -> String {
        let from = kv.info().stored_name(&self.from);
        let name = from.rsplit('/').next().filter(|_| !self.tree && self.to.ends_with('/'));
        format!("{}{}", self.to, name.unwrap_or_default())
    }
}

/// Describes what an interrupted transfer has done. The store may still apply the transaction that was under way.
fn state(last: Option<TransferProgress>) -> String {
    let Some(TransferProgress { keys, copied, deleted, .. }) = last else {
        return ": all keys were written, or none".to_owned();
    };
    if copied < keys {
        format!(
            ": copied at least {} and deleted none, up to {} left to copy",
            count_keys(copied),
            count_keys(keys - copied)
        )
    } else {
        format!(
            ": copied all keys and deleted at least {}, up to {} left to delete",
            count_keys(deleted),
            count_keys(keys - deleted)
        )
    }
}
