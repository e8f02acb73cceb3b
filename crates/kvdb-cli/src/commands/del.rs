use std::time::{Duration, Instant};

use clap::Args;
use kvdb::ListOptions;
use kvdb::prelude::*;
use serde_json::json;

use super::get::{directory_hint, not_found};
use crate::child::Fenced;
use crate::dry_run::{Change, DryRun};
use crate::empty_directory;
use crate::failure::Failure;
use crate::foreign_data::ForeignData;
use crate::key;
use crate::output::{self, count_keys};
use crate::slashes::Subject;
use crate::store::{Context, describe, require_domain};
use crate::terminal::{confirm, ticking};

const USE_DEL: &str = "`kvdb del` without --tree deletes that one key";

/// The shortest pause between two counts of the remaining keys.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

/// Delete a key, a directory, or everything
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb del config/greeting
  kvdb del --tree config --dry-run    print the keys below config/
  kvdb del --tree config              delete them; the key `config` stays
  kvdb del --all --yes                delete every key without asking

--tree and --all ask before they delete; scripts need --yes. Exits with 3 if the key does not exist. A directory \
without keys is not an error.")]
pub(crate) struct Del {
    /// The key; with --tree, the directory
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = key::parse)]
    key: Option<String>,
    /// Delete all keys below the directory
    #[arg(long)]
    tree: bool,
    /// Delete all keys of the domain
    #[arg(long)]
    all: bool,
    /// Allow --all on a server without a domain, which deletes every application's keys
    #[arg(long, conflicts_with = "key")]
    whole_store: bool,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Print the keys, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    fenced: Fenced,
}

impl Del {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        let key = self.key.as_deref().unwrap_or_default();
        // A hint must not suggest deleting the whole domain.
        if self.all || !key.trim_matches('/').is_empty() {
            let subject = if self.tree || self.all { Subject::Directory } else { Subject::Key };
            context.subject = Some(subject(key.to_owned()));
        }
        self.refuse_whole_domain(key)?;
        let fence = self.fenced.fence()?;
        let foreign = ForeignData::new(context)?;
        let kv = context.kv().await?;
        let out = context.out;
        // With `trim_slashes`, `/` is the whole domain, too.
        self.refuse_whole_domain(&kv.info().stored_name(key))?;
        if self.dry_run {
            return self.dry_run(context, kv, key).await;
        }
        if self.all && !self.whole_store {
            require_domain(kv)?;
        }
        if self.tree || self.all {
            kvdb::recipes::internal::empty_inbox(kv, key).await?;
            if !self.yes {
                self.ask(kv, key, &describe(context.uri())).await?;
            }
            let deleted = match fence {
                Some(fence) => with_progress(kv, key, kv.delete_tree(key).fenced_by(fence).into_future()).await?,
                None => with_progress(kv, key, kv.delete_tree(key).into_future()).await?,
            };
            if deleted == 0 {
                empty_directory::explain(context, &[kv], key, USE_DEL).await;
            }
            return out.print(|| json!({ "deleted": deleted }), || format!("deleted {}", count_keys(deleted)));
        }
        let deleted = match fence {
            Some(fence) => kv.delete(key).fenced_by(fence).await,
            None => kv.delete(key).await,
        };
        if let Err(error) = &deleted
            && *error.kind() == ErrorKind::NotFound
            && let Some(advice) = directory_hint(kv, key).await.or(foreign.advice(Target::Key(key)).await)
        {
            return Err(Failure::with_message(error, advice));
        }
        let pair = deleted?;
        out.print(
            || output::pair_json(&pair),
            || format!("deleted {} at revision {}", key::shown(&pair.key), pair.modified_index),
        )
    }

    fn refuse_whole_domain(&self, key: &str) -> Result<(), Failure> {
        if self.tree && !self.all && key.is_empty() {
            return Err(Failure::Usage("only `kvdb del --all` deletes the whole domain".to_owned()));
        }
        Ok(())
    }

    /// Asks whether to delete the keys, unless there are none.
    async fn ask(&self, kv: &Handle, key: &str, store: &str) -> Result<(), Failure> {
        let count = kv.list(key).count().await?;
        if count == 0 {
            return Ok(());
        }
        let below = if self.all { String::new() } else { format!(" below `{}`", key::shown(&key::directory(key))) };
        let domain = kv.info().domain;
        let domain = if domain.is_empty() { String::new() } else { format!(" in the domain `{domain}`") };
        let action = format!("delete {}{below}{domain} on {store}", count_keys(count));
        confirm(&action, "add --yes to do it, or --dry-run to see the keys")
    }

    async fn dry_run(&self, context: &Context, kv: &Handle, key: &str) -> Result<(), Failure> {
        let mut dry_run = DryRun::new(context.out);
        if self.tree || self.all {
            let mut options = ListOptions::default();
            options.keys_only = true;
            let mut pages = kv.list_opts(Target::Tree(key), options).await?;
            while let Some(page) = pages.next().await {
                page?.names.iter().try_for_each(|name| dry_run.change(Change::Delete, name))?;
            }
            if dry_run.is_empty() {
                empty_directory::explain(context, &[kv], key, USE_DEL).await;
            }
        } else if let Some(pair) = kv.get(key).await? {
            dry_run.change(Change::Delete, &pair.key)?;
        } else {
            return Err(not_found(kv, key, directory_hint(kv, key).await).into());
        }
        dry_run.finish()
    }
}

/// Shows on a terminal how many keys are left while a directory is being deleted.
async fn with_progress(kv: &Handle, directory: &str, deleting: impl Future<Output = Result<u64>>) -> Result<u64> {
    let counting = async {
        // Most deletions end sooner.
        tokio::time::sleep(COUNT_INTERVAL).await;
        let progress = ticking("keys left");
        while !progress.is_hidden() {
            let began = Instant::now();
            progress.set_position(kv.count(directory).await.unwrap_or(progress.position()));
            tokio::time::sleep(COUNT_INTERVAL.max(4 * began.elapsed())).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        deleted = deleting => deleted,
        never = counting => never,
    }
}
