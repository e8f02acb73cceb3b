mod report;
mod undo;

use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use indicatif::ProgressBar;
use kvdb::DamagedStore;
use kvdb::prelude::*;
use kvdb::recipes::{Dump, Restore as Recipe, RestorePlan};

use self::report::{Destination, LeftAlone};
use self::undo::{SafetyCopies, SafetyCopy};
use crate::dry_run::DryRun;
use crate::failure::Failure;
use crate::files::LeasedFlags;
use crate::formats::{Limits, read_snapshot};
use crate::key;
use crate::output::note;
use crate::signals::Signals;
use crate::store::{Context, MissingFile};
use crate::terminal::{confirm, ticking};

/// Return the keys to their state in a snapshot
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb restore backup.json --dry-run          list what would change
  kvdb restore backup.json                    ask, and then restore
  kvdb restore backup.json --prefix config    only the keys below config/
  kvdb restore backup.json --key config/db    only this key
  kvdb snapshot --at 41 | kvdb restore - --yes

The command checks the whole file, saves the keys that it is going to change in a new file, and writes only the differences. It \
prints the command that undoes the restore. Exit code 0 means that every selected key equals the snapshot, except those that \
you chose to leave out. If the command is interrupted, run it again.

It changes only the directories that the snapshot was taken of, and leaves locks alone. A key that had a lease or a TTL in the \
snapshot gets the time that it has left. If a key that has one now differs from the snapshot, a running process may own it, so \
nothing is written without --skip-leased, --live or --overwrite-leased.

A snapshot of version 1 does not say what it covers, so no key is deleted without --prefix or --whole-domain.")]
#[command(mut_arg("skip_leased", |flag| flag.help("Leave alone the keys that have a lease or a TTL, now or in the snapshot")))]
pub(crate) struct Restore {
    /// The file of `kvdb snapshot`, or `-` for stdin
    file: PathBuf,
    /// Only the keys below this directory; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key::parse_non_empty)]
    prefix: Vec<String>,
    /// Only this key; can be repeated
    #[arg(long, value_parser = key::parse_non_empty)]
    key: Vec<String>,
    /// Take a snapshot of version 1 to have all keys of the domain
    #[arg(long, conflicts_with_all = ["prefix", "key"])]
    whole_domain: bool,
    /// Accept a snapshot that was taken of this other domain
    #[arg(long, value_name = "DOMAIN")]
    from_domain: Option<String>,
    /// Allow changes to every domain of the store
    #[arg(long)]
    whole_store: bool,
    /// Restore although there are lock holders or workers; leased keys and keys that change in the meantime are left alone
    #[arg(long)]
    live: bool,
    /// If the store is damaged, set all of it aside and restore into a new one
    #[arg(long, requires = "whole_store")]
    replace_store: bool,
    #[command(flatten)]
    leased: LeasedFlags,
    /// Also overwrite and delete keys that have a lease or a TTL now, except for locks
    #[arg(long, conflicts_with_all = ["live", "skip_leased"])]
    overwrite_leased: bool,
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

impl Restore {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        // The file is created only once the restore is confirmed.
        context.missing_file = MissingFile::Empty;
        context.require_store("a restore into a new file would not reach your keys")?;
        let dump = read_snapshot(&self.file, Limits { megabytes: self.max_size }, "restore")?;
        let copies = SafetyCopies::new(&self, context, &dump)?;
        let damaged = if self.replace_store { find_damage(context, &copies).await? } else { None };
        let mut is_confirmed = false;
        if damaged.is_some() || context.is_missing_file() {
            let empty = context.open_empty_like(context.uri()).await?;
            let restore = self.recipe(&empty, dump.clone(), &ProgressBar::hidden())?;
            let destination = Destination::of(context, &empty)?;
            if !self.approve(&restore.preview().await?, context, &destination, &copies, damaged.as_ref())? {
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
        let kv = context.kv().await?;
        let progress = ticking("keys");
        let restore = self.recipe(kv, dump, &progress)?;
        // Otherwise, the jobs that were added in SQL after the snapshot would survive.
        let whole = (self.prefix.is_empty() && self.key.is_empty()).then_some("");
        let directories = Vec::from_iter(self.prefix.iter().map(String::as_str).chain(whole).filter(|_| !self.dry_run));
        for directory in directories {
            kvdb::recipes::internal::empty_inbox(kv, directory).await?;
        }
        let destination = Destination::of(context, kv)?;
        let mut plan = restore.preview().await?;
        if is_confirmed {
            plan.check()?;
        } else if !progress.suspend(|| self.approve(&plan, context, &destination, &copies, None))? {
            return Ok(());
        }
        // Signals are caught only from here on, so that Ctrl-C ends the question.
        let mut signals = Signals::listen()?;
        let left_alone = LeftAlone::of(&plan);
        let superseded = copies.superseded_by(&plan);
        let copy = copies.save(&mut plan)?;
        if let Some(copy) = &copy {
            // Say this now, because the restore may not get to its end.
            progress.suspend(|| note(&copy.note()));
        }
        progress.set_position(0);
        let restored = signals.interrupt(async { Ok(plan.run().await?) }).await;
        let has_written = progress.position() > 0;
        progress.finish_and_clear();
        if let Err(failure) = &restored {
            report_stop(failure, has_written, &copies, copy.as_ref())?;
        }
        let restored = restored?;
        copies.finish(superseded)?;
        destination.print_result(&restored, &left_alone, copy.as_ref().map(|copy| copy.undo.as_str()), context.out)
    }

    fn recipe(&self, kv: &Handle, dump: Dump, progress: &ProgressBar) -> Result<Recipe, Failure> {
        let progress = progress.clone();
        let mut recipe = Recipe::new(kv, dump).leased(self.leased.choice()).on_progress(move |keys| progress.inc(keys));
        for directory in &self.prefix {
            key::require_directory(kv, directory)?;
            recipe = recipe.directory(directory);
        }
        for key in &self.key {
            recipe = recipe.key(key);
        }
        if self.whole_domain {
            recipe = recipe.directory("");
        }
        if let Some(domain) = &self.from_domain {
            recipe = recipe.from_domain(domain);
        }
        if self.whole_store {
            recipe = recipe.whole_store();
        }
        if self.overwrite_leased {
            recipe = recipe.overwrite_leased();
        }
        Ok(if self.live { recipe.live() } else { recipe })
    }

    /// Prints a dry run, or asks the user. Returns whether to continue. Both fail if the restore would be refused.
    fn approve(
        &self,
        plan: &RestorePlan<'_>,
        context: &Context,
        destination: &Destination,
        copies: &SafetyCopies,
        damaged: Option<&DamagedStore>,
    ) -> Result<bool, Failure> {
        const REPLACING: &str = "set the damaged store aside, with the keys and locks of every domain";
        if let Some(damaged) = damaged {
            note(&format!("{}; --replace-store is going to {REPLACING}", damaged.error().message()));
        }
        if !plan.deletes_other_keys() {
            note(
                "the snapshot is not known to be complete, so other keys stay; --whole-domain or --prefix deletes them",
            );
        }
        LeftAlone::of(plan).note();
        if self.dry_run {
            let mut dry_run = DryRun::new(context.out);
            plan.changes().try_for_each(|(change, key)| dry_run.change(change, key))?;
            dry_run.finish()?;
        }
        plan.check()?;
        if plan.changes().len() > 0 || damaged.is_some() {
            copies.check_directory()?;
            if !self.yes && !self.dry_run {
                let first = damaged.map(|_| format!("{REPLACING}, and then ")).unwrap_or_default();
                confirm(&(first + &destination.describe(plan)), "add --yes to do it, or --dry-run to see the keys")?;
            }
        }
        Ok(!self.dry_run)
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

/// Tells the user if a failed restore has stopped halfway. If it has written nothing, withdraws its safety copy instead.
fn report_stop(
    failure: &Failure,
    has_written: bool,
    copies: &SafetyCopies,
    copy: Option<&SafetyCopy>,
) -> Result<(), Failure> {
    let is_unchanged = !has_written && matches!(failure, Failure::Store(error) if error.retry() != Retry::Ambiguous);
    if let Some(copy) = copy.filter(|_| is_unchanged) {
        copies.withdraw(copy)?;
    } else if !is_unchanged {
        let cause = if matches!(failure, Failure::Exit(_)) { "interrupted" } else { "stopped" };
        let state = if has_written { "is" } else { "may be" };
        let undo = copy.map(|copy| format!(", or undo it with: {}", copy.undo)).unwrap_or_default();
        note(&format!("{cause}: the domain {state} half restored; run the same command again to finish it{undo}"));
    }
    Ok(())
}
