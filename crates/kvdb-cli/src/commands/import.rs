use std::borrow::Cow;
use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use kvdb::Retry;
use kvdb::backend::details;
use kvdb::prelude::*;
use kvdb::recipes::{LeasedKeys, Lifetime};
use serde_json::json;

use crate::dry_run::{Change, DryRun};
use crate::failure::{Failure, error_json};
use crate::files::{
    BadName, Compared, EqualLeased, Exclude, Extent, Item, Leased, LeasedFlags, Scan, Selection, Spool, cannot_expire,
    compare, load, refusal, remark_if_ignored, scan, shown,
};
use crate::formats::{self, Format};
use crate::key;
use crate::output::{Output, count_keys, note};
use crate::store::{Context, MissingFile};
use crate::terminal::progress_bar;

/// Write the keys of a file or directory into the store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb import backup.json                 from `kvdb snapshot` or `kvdb export`
  ssh host kvdb snapshot | kvdb import -  from stdin
  consul kv export | kvdb import -        also `etcdctl get --prefix '' -w json`
  kvdb import app.yaml --under app        nested settings: app/db/host
  kvdb import conf.d --under config       every file is a key: config/app.toml
  kvdb import backup.json --dry-run       print what would change
  kvdb import backup.json --force         overwrite keys that were changed since

If keys of the store have other values, nothing is imported without --force. Keys that are not in the input stay, unlike \
with `kvdb restore`. A key with a lease or a TTL gets the time that it has left, and is left out if that has passed. If the \
file or the store cannot express that time, add --skip-leased or --make-permanent. Up to 1,000 keys are written in \
one transaction. If one fails, earlier ones stay written, and the same command writes the rest.

Dumps of kvdb, portworx/kvdb, Consul, etcdctl and etcd v2 are recognized by their content. JSON, YAML, TOML, env files and \
Java's properties are recognized by their names. All may be gzipped, or in UTF-16 with a byte order mark. \
Nothing is imported from a file that has an error.

In a directory, `.git` and the `..` entries of a ConfigMap are left out without --all. Links to files inside it are followed; others need --follow-links. A file named `.value` is the value of \
the key that has the name of its directory. Empty directories are ignored. Files that cannot be keys are listed on stderr, \
and nothing is imported without --skip-bad. These are files below a directory `_kvdb`, two files for one key, broken or \
circular links, and files that are too large.")]
pub(crate) struct Import {
    /// The file, `-` for stdin, or the directory
    path: PathBuf,
    /// The format of the file [default: by its content and name]
    #[arg(long, ignore_case = true)]
    format: Option<Format>,
    /// Import this document of a YAML file that has several; the first is 1
    #[arg(long, value_name = "NUMBER", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    document: Option<usize>,
    /// Write each empty table, such as `tls: {}`, as a key that is empty or has this value
    #[arg(long, value_name = "VALUE", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    keep_empty: Option<String>,
    /// Leave out files or keys, such as '*.bak' or 'tmp/*'; can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = Exclude::parse)]
    exclude: Vec<Exclude>,
    /// Also import `.git` and the `..` entries of a ConfigMap
    #[arg(long)]
    all: bool,
    /// The largest file to read, in MB [default: 1000 for a dump, 100 for settings]
    #[arg(long, value_name = "MB", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    max_size: Option<usize>,
    /// Write all keys below this directory of the store
    #[arg(long, value_name = "PREFIX", value_parser = key::parse_non_empty)]
    under: Option<String>,
    /// Accept an empty file
    #[arg(long)]
    allow_empty: bool,
    /// Skip files that cannot be keys
    #[arg(long)]
    skip_bad: bool,
    #[command(flatten)]
    leased: LeasedFlags,
    /// Also follow links that lead out of the directory
    #[arg(long)]
    follow_links: bool,
    /// Overwrite keys that have other values, or that would expire too early
    #[arg(long)]
    force: bool,
    /// Print what would be created and overwritten, and write nothing
    #[arg(long)]
    dry_run: bool,
}

impl Import {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.missing_file = if self.dry_run { MissingFile::Empty } else { MissingFile::Create };
        // Read the input before opening the store, so that a corrupt file does not create a store.
        let (items, bad) = if self.path.is_dir() { self.read_directory()? } else { (self.read_file()?, Vec::new()) };
        let kv = context.kv().await?;
        let out = context.out;
        let mut plan = self.check_names(items, bad, kv, out)?;
        let skipped = plan.skipped;
        if self.dry_run {
            let mut dry_run = DryRun::new(out);
            let mut equal = EqualLeased::new();
            compare(kv, selected(&mut plan.items, &plan.good), &plan.extent, |item, compared| match compared {
                Compared::Differs(change) => dry_run.change_with(change, &item.key, &[("bytes", item.bytes)]),
                Compared::Equals(pair) => {
                    equal.add(|| item.clone(), pair, item.expiry);
                    Ok(())
                }
            })
            .await?;
            for item in equal.expiring_early(kv, self.force, self.leased.choice()).await? {
                dry_run.change_with(Change::Overwrite, &item.key, &[("bytes", item.bytes)])?;
            }
            return dry_run.finish_with(&[
                ("would_import", plan.extent.keys),
                ("bytes", plan.extent.bytes),
                ("skipped", skipped),
            ]);
        }
        let unchanged = plan.leave_out_unchanged(kv, self.force, self.leased.choice()).await?;
        let progress = progress_bar(Some(plan.extent.keys - unchanged), "keys");
        let loaded = load(kv, selected(&mut plan.items, &plan.good), self.force, &progress).await;
        progress.finish_and_clear();
        let (keys, bytes) = loaded?;
        out.print(
            || json!({ "imported": keys, "unchanged": unchanged, "bytes": bytes, "skipped": skipped }),
            || {
                let mut text = format!("imported {}", count_keys(keys));
                if unchanged > 0 {
                    text += &format!(", {} had the value already", count_keys(unchanged));
                }
                if skipped > 0 {
                    text += &format!(", skipped {skipped}");
                }
                text
            },
        )
    }

    fn read_directory(&self) -> Result<(Spool, Vec<BadName>), Failure> {
        /// How many paths the note names.
        const EXAMPLES: usize = 3;
        if self.format.is_some() {
            return Err(Failure::Usage(format!("--format is for a file, but {} is a directory", shown(&self.path))));
        }
        let selection = Selection { follow_links: self.follow_links, all: self.all, exclude: &self.exclude };
        let Scan { items, bad, internal } = scan(&self.path, &selection)?;
        self.remark_on_flags(None);
        if !internal.is_empty() {
            let paths = key::first_of(&internal, EXAMPLES, |path| shown(path));
            note(&format!("left out {paths}; --all imports the files of Git and Kubernetes, too"));
        }
        let mut spool = Spool::default();
        items.into_iter().for_each(|item| spool.push(item));
        Ok((spool, bad))
    }

    fn read_file(&self) -> Result<Spool, Failure> {
        let mut items = Spool::default();
        let options = formats::Options {
            format: self.format,
            limits: formats::Limits { megabytes: self.max_size },
            document: self.document,
            empty_table: self.keep_empty.clone(),
            allow_empty: self.allow_empty,
        };
        let mut leased = Leased::new(self.leased);
        let mut notes = Vec::new();
        let format = formats::read(&self.path, &options, &mut notes, &mut |item| {
            if !self.exclude.iter().any(|pattern| pattern.matches_key(&item.key))
                && let Some(expiry) = leased.admit(&item.key, item.expiry)
            {
                items.push(Item { expiry, ..item });
            }
        })?;
        self.remark_on_flags(Some(format));
        notes.iter().for_each(|text| note(text));
        leased.report();
        Ok(items)
    }

    /// Prints a note for each flag that has no effect on this format. `None` stands for a directory.
    fn remark_on_flags(&self, format: Option<Format>) {
        let is_nested = format.is_some_and(Format::is_nested);
        let is_dump = format.is_some_and(|format| !format.is_document());
        remark_if_ignored(self.document.is_some() && format != Some(Format::Yaml), "--document", "YAML");
        remark_if_ignored(self.keep_empty.is_some() && !is_nested, "--keep-empty", "JSON, YAML and TOML settings");
        remark_if_ignored(self.leased.choice() == LeasedKeys::Skip && !is_dump, "--skip-leased", "dumps");
        let is_idle = self.leased.choice() == LeasedKeys::MakePermanent && !is_dump && !self.force;
        remark_if_ignored(is_idle, "--make-permanent", "dumps");
        remark_if_ignored(self.max_size.is_some() && format.is_none(), "--max-size", "a single file");
        remark_if_ignored(self.all && format.is_some(), "--all", "a directory");
        remark_if_ignored(self.follow_links && format.is_some(), "--follow-links", "a directory");
    }

    /// Sorts the items by their keys in the store, and reports those that cannot be keys.
    fn check_names(&self, mut read: Spool, bad: Vec<BadName>, kv: &Handle, out: Output) -> Result<Plan, Failure> {
        if let Some(under) = &self.under {
            key::require_directory(kv, under)?;
        }
        let under = key::directory(self.under.as_deref().unwrap_or_default());
        let mut items = Spool::sorted();
        let info = kv.info();
        let limits = &kv.limits();
        let mut expired = 0;
        let mut flagged = 0;
        let mut first_flagged = None;
        for item in read.items() {
            let item = item?;
            match item.lifetime(kv) {
                Lifetime::Impossible(reason) => return Err(cannot_expire(&item.key, reason)),
                Lifetime::LeftOut => {
                    expired += 1;
                    continue;
                }
                Lifetime::Permanent | Lifetime::Ttl(_) => {}
            }
            if item.flags > Some(0) {
                flagged += 1;
                first_flagged.get_or_insert_with(|| key::short(&item.key));
            }
            items.push(Item { key: info.stored_name(&format!("{under}{}", item.key)).into_owned(), ..item });
        }
        drop(read);
        if expired > 0 {
            note(&format!("left out {} whose lease or TTL has run out, or is about to", count_keys(expired)));
        }
        if let Some(first) = first_flagged.filter(|_| !info.has_detail(details::KEY_FLAGS)) {
            note(&format!("Consul's flags are not kept; they are set on {}, such as `{first}`", count_keys(flagged)));
        }
        let mut skipped = 0;
        let mut report = |BadName { name, error }| {
            skipped += 1;
            let name = bounded(&name);
            let json = error_json("BadName", &error, Some(&name), Retry::Never);
            out.report(&json, &format!("{}: {error}", key::shown(&name)));
        };
        bad.into_iter().for_each(&mut report);
        let (mut good, mut extent, mut last_good) = (Vec::new(), Extent::default(), None::<Item>);
        for item in items.items() {
            let item = item?;
            let error = match last_good.as_ref().filter(|other| other.key == item.key) {
                Some(other) => Some(format!("it is the same key as {}", key::shown(&bounded(&other.name())))),
                None => refusal(&item.key, item.bytes, limits, &info.domain),
            };
            good.push(error.is_none());
            match error {
                None => extent.add(last_good.insert(item)),
                Some(error) => report(BadName { name: item.name(), error }),
            }
        }
        if skipped > 0 && !self.skip_bad {
            let message =
                format!("{} cannot be imported, so nothing was; --skip-bad imports the rest", count_keys(skipped));
            return Err(Failure::Refused { kind: "BadNames", message });
        }
        Ok(Plan { items, good, extent, skipped })
    }
}

/// Shortens a name that is longer than any path.
fn bounded(name: &str) -> Cow<'_, str> {
    const MOST_BYTES: usize = 4096;
    if name.len() > MOST_BYTES { kvdb::key_text::short(name) } else { name.into() }
}

/// What an import is about to write.
struct Plan {
    items: Spool,
    /// For each item, whether to write it.
    good: Vec<bool>,
    /// The size and range of the items that are valid keys.
    extent: Extent,
    skipped: u64,
}

fn selected(items: &mut Spool, good: &[bool]) -> impl Iterator<Item = Result<Item, Failure>> {
    items.items().zip(good).filter_map(|(item, good)| (*good || item.is_err()).then_some(item))
}

impl Plan {
    /// Leaves out the keys that already have their value, and returns their number. Writing them again would detach them
    /// from the lease of another program, so `force` does that only for [`EqualLeased::expiring_early`] ones.
    ///
    /// # Errors
    /// Fails if a key already has a different value in the store, unless `force` is set.
    async fn leave_out_unchanged(&mut self, kv: &Handle, force: bool, leased: LeasedKeys) -> Result<u64, Failure> {
        /// How many keys the error names.
        const EXAMPLES: usize = 3;
        let (mut changed, mut overwritten, mut examples) = (Vec::new(), 0, Vec::new());
        let mut equal = EqualLeased::new();
        compare(kv, selected(&mut self.items, &self.good), &self.extent, |Item { key, expiry, .. }, compared| {
            if let Compared::Equals(pair) = compared {
                equal.add(|| changed.len(), pair, *expiry);
            }
            changed.push(matches!(compared, Compared::Differs(_)));
            if matches!(compared, Compared::Differs(Change::Overwrite)) {
                overwritten += 1;
                if examples.len() < EXAMPLES {
                    examples.push(format!("`{}`", key::short(key)));
                }
            }
            Ok(())
        })
        .await?;
        if overwritten > 0 && !force {
            let (keys, examples) = (count_keys(overwritten), examples.join(", "));
            let message = format!(
                "{keys} in the store would be overwritten, such as {examples}; nothing was imported. Add --force to \
                 overwrite, or --dry-run to see all"
            );
            return Err(Failure::Refused { kind: "KeysExist", message });
        }
        for place in equal.expiring_early(kv, force, leased).await? {
            if let Some(is_changed) = changed.get_mut(place) {
                *is_changed = true;
            }
        }
        for (good, is_changed) in self.good.iter_mut().filter(|good| **good).zip(&changed) {
            *good = *is_changed;
        }
        Ok(changed.iter().filter(|is_changed| !**is_changed).count() as u64)
    }
}
