use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Args;
use kvdb::backend::details;
use kvdb::prelude::*;
use serde_json::json;

use super::Run;
use crate::empty_directory::{self, HINT_TIMEOUT, USE_GET};
use crate::failure::Failure;
use crate::files::{Leased, Staging, remark_if_ignored, shown, write_file, write_stdout, write_tree};
use crate::formats::{Format, Writer};
use crate::key;
use crate::output::{count_keys, note};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, ForeignData, file_of};
use crate::terminal::progress_bar;

/// Write all keys at one revision to a file or directory
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb export backup.json              one JSON document
  kvdb export -                        the same to stdout
  kvdb export tree/                    a directory with one file per key
  kvdb export tree/ --prefix config    only the keys below config/
  kvdb export app.yaml --format yaml   db/host becomes `host` below `db`
  kvdb export - --format yaml --lists  hosts/0 and hosts/1 become a list
  kvdb export - --format consul | consul kv import -
  kvdb --domain app export app.env --format env

`kvdb import` reads all of them back exactly, except that settings leave out empty keys that end with a slash. A key that the format cannot hold is an error, and nothing is written.

If a key has other keys below it, its value is in the file `.value` of its directory. Parts of keys that cannot be file \
names (empty ones as in `a//b`, `..`, and those over 255 bytes) become files named `.key=..`. A key that is too long for \
the file system is an error.

Existing files are replaced only with --force; other files in the directory are not changed. Either all files are created \
or none. Only their owner can read them (mode 0600).")]
pub(crate) struct Export {
    /// A file, `-` for stdout, or a directory: one that exists, or a name with a slash at its end
    path: PathBuf,
    /// Only the keys below this directory of the store; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key::parse)]
    prefix: Vec<String>,
    /// The format of the file, whatever its name [default: kvdb]
    #[arg(long, ignore_case = true, conflicts_with = "dir")]
    format: Option<Format>,
    /// Write keys named 0, 1, 2 as a list in JSON, YAML and TOML
    #[arg(long, requires = "format")]
    lists: bool,
    /// Treat PATH as a directory
    #[arg(long)]
    dir: bool,
    /// Leave out keys that have a lease or a TTL, such as those of `temp` and `group join`
    #[arg(long)]
    skip_leased: bool,
    /// Replace files that exist
    #[arg(long)]
    force: bool,
}

impl Run for Export {
    const READS_ONCE: bool = true;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::Directory(self.prefix.first().cloned().unwrap_or_default()))
    }

    async fn run(self, context: Context) -> Result<(), Failure> {
        let is_directory = self.path.as_os_str() != "-" && self.path.is_dir();
        let tree = self.dir || is_directory || self.path.as_os_str().as_bytes().ends_with(b"/");
        if tree && self.format.is_some() {
            return Err(Failure::Usage(format!("--format is for a file, but {} is a directory", shown(&self.path))));
        }
        // Don't infer the format from the file name, because scripts rely on getting a dump under any name.
        let named =
            Format::of_name(&self.path).filter(|named| !tree && self.format.is_none() && *named != Format::Json);
        let writer = Writer { format: self.format.unwrap_or(Format::Kvdb), lists: self.lists };
        let destination = match self.path.to_str() {
            _ if tree => Destination::Directory(self.path),
            Some("-") => Destination::Stdout(writer),
            _ => Destination::File(self.path, writer),
        };
        let forces_stdout = self.force && matches!(destination, Destination::Stdout(_));
        write(context, &self.prefix, destination, self.force, self.skip_leased).await?;
        remark_if_ignored(self.lists && !writer.format.is_nested(), "--lists", "--format json, yaml and toml");
        remark_if_ignored(forces_stdout, "--force", "a file or a directory");
        if let Some(name) = named.map(Format::name) {
            note(&format!("the file is a dump of kvdb in JSON; add --format {name} to write {name}"));
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) enum Destination {
    Stdout(Writer),
    File(PathBuf, Writer),
    Directory(PathBuf),
}

/// Writes a snapshot. If a signal interrupts the export, no file is left behind.
pub(super) async fn write(
    context: Context,
    prefixes: &[String],
    destination: Destination,
    force: bool,
    skip_leased: bool,
) -> Result<(), Failure> {
    let prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
    let foreign = ForeignData::new(&context)?;
    let file = file_of(context.uri());
    context
        .with_store(async |kv, _| {
            let mut leased = Leased::new(skip_leased);
            let mut staging = Staging::new(force);
            if let Some(file) = &file {
                staging.protect(file);
            }
            let writing = write_to(kv, &prefixes, &destination, staging, &foreign, &mut leased, &context);
            Signals::listen()?.interrupt(writing).await?;
            // These two formats record which keys are leased, so `import` prints the note instead.
            let marks = matches!(
                destination,
                Destination::Stdout(writer) | Destination::File(_, writer) if matches!(writer.format, Format::Kvdb | Format::Ls)
            );
            if skip_leased || !marks {
                leased.report("after an import", "--skip-leased to this export");
            }
            Ok(())
        })
        .await
}

async fn write_to(
    kv: &Handle,
    prefixes: &[&str],
    destination: &Destination,
    staging: Staging,
    foreign: &ForeignData,
    leased: &mut Leased,
    context: &Context,
) -> Result<(), Failure> {
    let out = context.out;
    let snapshot = kv.snapshot(prefixes).await?;
    if kv.info().details.iter().any(|(name, _)| *name == details::FILTERED_LISTS) {
        note(
            "the snapshot may be incomplete: the store hides keys that you may not read; ask for permission to read them",
        );
    }
    for prefix in if prefixes.is_empty() { &[""] } else { prefixes } {
        if !foreign.note_if_hidden(&snapshot, prefix).await
            && empty_directory::is_explained(context, prefix)
            && let Ok(Ok(names)) = tokio::time::timeout(HINT_TIMEOUT, snapshot.list(prefix).limit(1).names()).await
            && names.is_empty()
        {
            empty_directory::explain(context, &[kv], prefix, USE_GET).await;
        }
    }
    let (path, (keys, bytes)) = match destination {
        Destination::Stdout(writer) => return write_stdout(&snapshot, *writer, leased, out).await,
        Destination::File(path, writer) => (path, write_file(&snapshot, path, *writer, staging, leased).await?),
        Destination::Directory(path) => {
            let progress = progress_bar(None, "keys");
            let written = write_tree(&snapshot, path, staging, leased, &progress).await;
            progress.finish_and_clear();
            (path, written?)
        }
    };
    let revision = snapshot.revision();
    out.print(
        || json!({ "keys": keys, "bytes": bytes, "revision": revision, "path": path.to_string_lossy() }),
        || format!("wrote {} at revision {revision} to {}", count_keys(keys), shown(path)),
    )
}
