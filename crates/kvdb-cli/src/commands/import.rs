use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use futures_util::{StreamExt as _, stream};
use kvdb::prelude::*;
use kvdb::{Limits, Retry};
use serde_json::json;

use super::Run;
use crate::dry_run::{Change, DryRun};
use crate::failure::{Failure, error_json};
use crate::files::{BadName, Exclude, Item, Scan, Selection, Source, load, refusal, remark, scan, shown};
use crate::formats::{self, Format};
use crate::key;
use crate::output::{Output, count_keys, note, print_error};
use crate::store::{Context, MissingFile};
use crate::terminal::progress_bar;

/// Write the keys of a file or directory into the store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb import backup.json                   from `kvdb snapshot` or `kvdb export`
  ssh host kvdb snapshot | kvdb import -    from stdin
  consul kv export | kvdb import -          also `etcdctl get --prefix '' -w json`
  kvdb import app.yaml --under app          nested settings: app/db/host
  kvdb import conf.d --under config         every file is a key: config/app.toml
  kvdb import backup.json --dry-run         print what would change
  kvdb import backup.json --force           restore keys that were changed since

If keys of the store have other values, nothing is imported without --force. Keys that are not in the input stay. Leases \
and TTLs are not restored: the keys become permanent. Up to 1,000 keys are written in one transaction. If one fails, \
earlier ones stay written, and the same command writes the rest.

Dumps of kvdb, portworx/kvdb, Consul and etcdctl are recognized by their content, and JSON, YAML, TOML and env files by \
their names. All may be gzipped or in UTF-16. Nothing is imported from a file that has an error.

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
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = key::parse)]
    under: String,
    /// Skip files that cannot be keys
    #[arg(long)]
    skip_bad: bool,
    /// Also follow links that lead out of the directory
    #[arg(long)]
    follow_links: bool,
    /// Overwrite keys that have other values
    #[arg(long)]
    force: bool,
    /// Print what would be created and overwritten, and write nothing
    #[arg(long)]
    dry_run: bool,
}

impl Run for Import {
    fn missing_file(&self) -> MissingFile {
        if self.dry_run { MissingFile::Empty } else { MissingFile::Create }
    }

    async fn run(self, context: Context) -> Result<(), Failure> {
        // Before the store is opened, so that a damaged file does not create a store.
        let (items, bad) = if self.path.is_dir() {
            self.read_directory(context.out)?
        } else {
            (self.read_file(context.out)?, Vec::new())
        };
        context
            .with_store(async |kv, out| {
                let (items, skipped) = self.check_names(items, bad, &kv.limits(), &kv.info(), out)?;
                if self.dry_run {
                    let mut dry_run = DryRun::new(out);
                    compare(kv, &items, |item, change| {
                        dry_run.change_with(change, &item.key, &[("bytes", item.bytes)])
                    })
                    .await?;
                    let (keys, bytes) = (items.len() as u64, items.iter().map(|item| item.bytes).sum());
                    return dry_run.finish_with(&[
                        ("would_import", keys),
                        ("bytes", bytes),
                        ("skipped", skipped as u64),
                    ]);
                }
                let all = items.len();
                let items = without_unchanged(kv, items, self.force).await?;
                let unchanged = (all - items.len()) as u64;
                let progress = progress_bar(Some(items.len() as u64), "keys");
                let loaded = load(kv, items, self.force, &progress).await;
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
            })
            .await
    }
}

impl Import {
    fn read_directory(&self, out: Output) -> Result<(Vec<Item>, Vec<BadName>), Failure> {
        /// How many paths the note names.
        const EXAMPLES: usize = 3;
        if self.format.is_some() {
            return Err(Failure::Usage(format!("--format is for a file, but {} is a directory", shown(&self.path))));
        }
        let selection = Selection { follow_links: self.follow_links, all: self.all, exclude: &self.exclude };
        let Scan { items, bad, internal } = scan(&self.path, &selection)?;
        if !internal.is_empty() {
            let mut paths = internal.iter().take(EXAMPLES).map(|path| shown(path)).collect::<Vec<_>>().join(", ");
            if internal.len() > EXAMPLES {
                paths += &format!(" and {} more", internal.len() - EXAMPLES);
            }
            remark(out, &format!("left out {paths}; --all imports the files of Git and Kubernetes, too"));
        }
        Ok((items, bad))
    }

    fn read_file(&self, out: Output) -> Result<Vec<Item>, Failure> {
        let content = formats::read(&self.path, self.format, formats::Limits { megabytes: self.max_size })?;
        for text in &content.notes {
            remark(out, text);
        }
        let pairs = content.pairs.into_iter();
        let pairs = pairs.filter(|(key, _)| !self.exclude.iter().any(|pattern| pattern.matches_key(key)));
        Ok(pairs.map(|(key, value)| Item { key, bytes: value.len() as u64, source: Source::Value(value) }).collect())
    }

    /// Reports items that cannot be keys. Returns the others, and how many were skipped.
    fn check_names(
        &self,
        items: Vec<Item>,
        mut bad: Vec<BadName>,
        limits: &Limits,
        info: &kvdb::Info,
        out: Output,
    ) -> Result<(Vec<Item>, usize), Failure> {
        let mut good = Vec::with_capacity(items.len());
        let mut names: HashMap<String, String> = HashMap::new();
        for mut item in items {
            item.key = info.stored_name(&format!("{}{}", key::directory(&self.under), item.key)).into_owned();
            let error = match names.get(&item.key) {
                Some(other) => Some(format!("it is the same key as {}", key::shown(other))),
                None => refusal(&item.key, item.bytes, limits, &info.domain),
            };
            match error {
                None => {
                    names.insert(item.key.clone(), item.name());
                    good.push(item);
                }
                Some(error) => bad.push(BadName { name: item.name(), error }),
            }
        }
        for BadName { name, error } in &bad {
            if out.is_json() {
                print_error(&error_json("BadName", error, Some(name), Retry::Never).to_string());
            } else {
                note(&format!("{}: {error}", key::shown(name)));
            }
        }
        if !bad.is_empty() && !self.skip_bad {
            let message = format!(
                "{} cannot be imported, so nothing was; --skip-bad imports the rest",
                count_keys(bad.len() as u64)
            );
            return Err(Failure::Refused { kind: "BadNames", message });
        }
        Ok((good, bad.len()))
    }
}

/// Calls `each` for every key that an import would change.
async fn compare(
    kv: &Handle,
    items: &[Item],
    mut each: impl FnMut(&Item, Change) -> Result<(), Failure>,
) -> Result<(), Failure> {
    /// Concurrent reads.
    const READS: usize = 16;
    let reads = items.iter().map(|item| async move { (item, kv.get(&item.key).await) });
    let mut reads = stream::iter(reads).buffered(READS);
    while let Some((item, found)) = reads.next().await {
        match found? {
            None => each(item, Change::Create)?,
            Some(pair) if pair.value.len() as u64 != item.bytes || pair.value != item.value()? => {
                each(item, Change::Overwrite)?;
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Returns the items that change the store. Keys that already have their value are not written again, because that would
/// detach them from the lease of another program.
///
/// # Errors
/// If keys of the store have other values, unless `force` is set.
async fn without_unchanged(kv: &Handle, mut items: Vec<Item>, force: bool) -> Result<Vec<Item>, Failure> {
    /// How many keys the error names.
    const EXAMPLES: usize = 3;
    if kv.list("").limit(1).await?.is_empty() {
        return Ok(items);
    }
    let (mut changed, mut overwritten, mut examples) = (HashSet::new(), 0, Vec::new());
    compare(kv, &items, |Item { key, .. }, change| {
        changed.insert(key.to_owned());
        if matches!(change, Change::Overwrite) {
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
    items.retain(|item| changed.contains(&item.key));
    Ok(items)
}
