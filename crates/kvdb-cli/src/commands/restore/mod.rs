mod undo;

use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use indicatif::ProgressBar;
use kvdb::DamagedStore;
use kvdb::prelude::*;
use kvdb::recipes::{Dump, Restore as Recipe, RestorePlan, Restored};
use serde_json::json;

use self::undo::SafetyCopies;
use super::Run;
use crate::dry_run::{Change, DryRun};
use crate::failure::Failure;
use crate::files::LeasedFlags;
use crate::formats::{Limits, read_snapshot};
use crate::key;
use crate::output::{Output, count_keys, note};
use crate::signals::Signals;
use crate::store::{Context, MissingFile, describe};
use crate::terminal::{confirm, ticking};

/// Return the keys to their state in a snapshot
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb restore backup.json --dry-run          list what would change
  kvdb restore backup.json                    ask, and then restore
  kvdb restore backup.json --prefix config    only the keys below config/
  kvdb snapshot --at 41 | kvdb restore - --yes

The command checks the whole file, saves the present keys in a new file, and writes only the differences. It prints the \
command that undoes the restore, and exits with 0 once it has verified the result. If it is interrupted, run it again.

It changes only the directories that the snapshot was taken of. It leaves locks alone, and any key that has a lease or a \
TTL now. A key that had one in the snapshot gets the time that it has left.

A snapshot of version 1 does not say what it covers, so no key is deleted without --prefix or --whole-domain.")]
pub(crate) struct Restore {
    /// The file of `kvdb snapshot`, or `-` for stdin
    file: PathBuf,
    /// Only the keys below this directory; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key::parse)]
    prefix: Vec<String>,
    /// Take a snapshot of version 1 to have all keys of the domain
    #[arg(long, conflicts_with = "prefix")]
    whole_domain: bool,
    /// Accept a snapshot that was taken of this other domain
    #[arg(long, value_name = "DOMAIN")]
    from_domain: Option<String>,
    /// Allow changes to every domain of the store
    #[arg(long)]
    whole_store: bool,
    /// Restore although there are lock holders or workers; keys that they change meanwhile keep their changes
    #[arg(long)]
    live: bool,
    /// If the store is damaged, set all of it aside and restore into a new one
    #[arg(long, requires = "whole_store")]
    replace_store: bool,
    #[command(flatten)]
    leased: LeasedFlags,
    /// Where to save the keys that are replaced
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    save_in: PathBuf,
    /// The largest file to read, in MB [default: 1000]
    #[arg(long, value_name = "MB", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    max_size: Option<usize>,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Print what would be created, overwritten and deleted, and write nothing
    #[arg(long)]
    dry_run: bool,
}

impl Run for Restore {
    /// The file is created only once the restore is confirmed.
    fn missing_file(&self) -> MissingFile {
        MissingFile::Empty
    }

    async fn run(self, mut context: Context) -> Result<(), Failure> {
        let dump = read_snapshot(&self.file, Limits { megabytes: self.max_size }, "restore")?;
        let copies = SafetyCopies::new(&self, &context, &dump)?;
        let damaged = if self.replace_store { find_damage(&context, &copies).await? } else { None };
        let mut is_confirmed = false;
        if damaged.is_some() || context.is_missing_file() {
            let empty = context.open_empty_like(context.uri()).await?;
            let restore = self.recipe(&empty, dump.clone(), &ProgressBar::hidden());
            if !self.approve(&restore.preview().await.map_err(advise)?, &context, &empty, damaged.as_ref())? {
                return Ok(());
            }
            is_confirmed = true;
            if let Some(damaged) = damaged {
                copies.begin_replacing()?;
                let remains = damaged.set_aside().await;
                if remains.as_ref().is_err_and(|error| *error == ErrorKind::Modified) {
                    copies.cancel_replacing()?;
                }
                note(&format!("set the damaged store aside as {}", remains?));
            }
            context.missing_file = MissingFile::Create;
        }
        let restore = async |kv: &Handle, out| {
            let progress = ticking("keys");
            let restore = self.recipe(kv, dump, &progress);
            let plan = restore.preview().await.map_err(advise)?;
            let is_approved = progress.suspend(|| {
                if is_confirmed { self.check(&plan).map(|()| true) } else { self.approve(&plan, &context, kv, None) }
            })?;
            if !is_approved {
                return Ok(());
            }
            // Signals are caught only from here on, so that Ctrl-C ends the question.
            Signals::listen()?.interrupt(write(plan, &copies, &progress, out)).await
        };
        context.with_store(restore).await
    }
}

impl Restore {
    fn recipe(&self, kv: &Handle, dump: Dump, progress: &ProgressBar) -> Recipe {
        let progress = progress.clone();
        let mut recipe = Recipe::new(kv, dump).leased(self.leased.choice()).on_progress(move |keys| progress.inc(keys));
        for directory in self.prefix.iter().map(String::as_str).chain(self.whole_domain.then_some("")) {
            recipe = recipe.directory(directory);
        }
        if let Some(domain) = &self.from_domain {
            recipe = recipe.from_domain(domain);
        }
        if self.whole_store {
            recipe = recipe.whole_store();
        }
        if self.live { recipe.live() } else { recipe }
    }

    /// Names the keys that the restore leaves alone, and fails if it may not run now.
    fn check(&self, plan: &RestorePlan<'_>) -> Result<(), Failure> {
        if !plan.deletes_other_keys() {
            note(
                "the snapshot is not known to be complete, so other keys stay; --whole-domain or --prefix deletes them",
            );
        }
        note_keys("a lease or a TTL now, and will not be changed", plan.spared());
        note_keys(
            "a lease or a TTL that cannot be restored, and will be left out without --make-permanent",
            plan.left_out(),
        );
        note_keys("no TTL now and will get one, so `kvdb del` must come before an undo", plan.made_to_expire());
        match plan.check_idle() {
            Err(error) if self.dry_run => note(&advise(error).message().unwrap_or_default()),
            idle => idle.map_err(advise)?,
        }
        Ok(())
    }

    /// Prints a dry run, or asks the user. Returns whether to go on.
    fn approve(
        &self,
        plan: &RestorePlan<'_>,
        context: &Context,
        kv: &Handle,
        damaged: Option<&DamagedStore>,
    ) -> Result<bool, Failure> {
        let replacing = damaged.map(|_| "set the damaged store aside, with the keys and locks of every domain");
        if let (Some(damaged), Some(replacing)) = (damaged, replacing) {
            note(&format!("{}; --replace-store is going to {replacing}", damaged.error().message()));
        }
        self.check(plan)?;
        if self.dry_run {
            let mut dry_run = DryRun::new(context.out);
            plan.changes().try_for_each(|(change, key)| dry_run.change(change, key))?;
            return dry_run.finish().map(|()| false);
        }
        if !self.yes && (plan.changes().len() > 0 || damaged.is_some()) {
            let count = |kind| plan.changes().filter(|(change, _)| *change == kind).count() as u64;
            let domain = kv.info().domain;
            let domain = if domain.is_empty() { String::new() } else { format!(" in the domain `{domain}`") };
            let action = format!(
                "{}create {}, overwrite {} and delete {}{domain} on {}",
                replacing.map(|replacing| format!("{replacing}, and then ")).unwrap_or_default(),
                count_keys(count(Change::Create)),
                count(Change::Overwrite),
                count(Change::Delete),
                describe(context.uri())
            );
            confirm(&action, "add --yes to do it, or --dry-run to see the keys")?;
        }
        Ok(true)
    }
}

/// Returns the damaged store, or `None` if an interrupted run of the same command has replaced it already.
async fn find_damage(context: &Context, copies: &SafetyCopies) -> Result<Option<DamagedStore>, Failure> {
    let uri = context.uri();
    let damaged = if context.is_missing_file() { None } else { DamagedStore::find(uri, context.options(uri)?).await? };
    if damaged.is_none() && !copies.has_replaced() {
        let message = "the store reports no damage, so nothing was changed; leave out --replace-store";
        return Err(Failure::Refused { kind: "NotDamaged", message: message.to_owned() });
    }
    Ok(damaged)
}

async fn write(
    plan: RestorePlan<'_>,
    copies: &SafetyCopies,
    progress: &ProgressBar,
    out: Output,
) -> Result<(), Failure> {
    if plan.changes().len() > 0 {
        let saved = copies.save(&plan)?;
        // Say this now, because the restore may not get to its end.
        progress.suspend(|| note(&saved));
    }
    let spared = plan.spared().to_vec();
    let left_out: Vec<String> = plan.left_out().iter().map(|key| (*key).to_owned()).collect();
    progress.set_position(0);
    let restored = plan.run().await;
    progress.finish_and_clear();
    let Restored { created, overwritten, deleted, changed_by_others, .. } = restored.map_err(advise)?;
    note_keys("been changed by others during the restore, and kept those changes", &changed_by_others);
    let undo = copies.finish()?;
    let shown = |keys: &[String]| Vec::from_iter(keys.iter().map(|key| key::shown(key).into_owned()));
    out.print(
        || {
            json!({
                "created": created, "overwritten": overwritten, "deleted": deleted, "undo": undo,
                "leased": shown(&spared), "left_out": shown(&left_out), "changed_by_others": shown(&changed_by_others),
            })
        },
        || {
            let undo = undo.as_ref().map(|command| format!("\nto undo it, run: {command}")).unwrap_or_default();
            format!("restored: created {}, overwrote {overwritten}, deleted {deleted}{undo}", count_keys(created))
        },
    )
}

/// Lists keys that `have` something in common.
fn note_keys(have: &str, keys: &[impl AsRef<str>]) {
    /// `--json` prints all of them.
    const LISTED: usize = 20;
    if !keys.is_empty() {
        let verb = if keys.len() == 1 { "has" } else { "have" };
        let names = key::first_of(keys, LISTED, |key| format!("`{}`", key::short(key.as_ref())));
        note(&format!("{} {verb} {have}: {names}", count_keys(keys.len() as u64)));
    }
}

/// Rewrites the error's advice to name flags instead of the library's methods.
fn advise(error: Error) -> Failure {
    let mut message = error.message().replace("`live()`", "--live").replace("`whole_store()`", "--whole-store");
    if let Some((start, domain)) = message.split_once("`from_domain(") {
        message = format!("{start}--from-domain {}", undo::quoted(domain.strip_suffix(")`").unwrap_or(domain)));
    }
    if message == error.message() { Failure::Store(error) } else { Failure::with_message(&error, message) }
}
