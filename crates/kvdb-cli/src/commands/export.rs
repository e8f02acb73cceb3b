use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Args;
use kvdb::SnapshotOptions;
use kvdb::prelude::*;
use serde_json::json;

use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::files::{Leased, LeasedFlags, Staging, remark_if_ignored, shown, write_file, write_stdout, write_tree};
use crate::foreign_data::ForeignData;
use crate::formats::{self, Format, Writer};
use crate::key;
use crate::output::count_keys;
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, file_of};
use crate::terminal::ticking;

/// Write all keys at one revision to a file or directory
#[derive(Debug, Default, Args)]
#[command(after_help = "\
Examples:
  kvdb export backup.json              one JSON document
  kvdb export -                        the same to stdout
  kvdb export tree/                    a directory with one file per key
  kvdb export tree/ --prefix config    only the keys below config/
  kvdb export app.yaml                 db/host becomes `host` below `db`
  kvdb export - --format yaml --lists  hosts/0 and hosts/1 become a list
  kvdb export - --format consul | consul kv import -
  kvdb --domain app export app.env

A file's extension selects YAML, TOML, env or properties. Any other file, including `.json`, is a dump of kvdb.

`kvdb import` reads all of them back exactly, except that settings leave out empty keys that end with a slash. A key that the format cannot hold is an error, and nothing is written. Only the formats kvdb and ls record when a key expires.

If a key has other keys below it, its value is in the file `.value` of its directory. Parts of keys that cannot be file \
names (empty ones as in `a//b`, `..`, and those over 255 bytes) become files named `.key=..`. A key that is too long for \
the file system is an error.

Existing files are replaced only with --force; other files in the directory are not changed. Either all files are created \
or none. Only their owner can read them (mode 0600).")]
pub(crate) struct Export {
    /// A file, `-` for stdout, or a directory: one that exists, or a name with a slash at its end
    pub(super) path: PathBuf,
    /// Only the keys below this directory of the store; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key::parse)]
    pub(super) prefix: Vec<String>,
    /// The format of the file [default: by its extension, or kvdb]
    #[arg(long, ignore_case = true, conflicts_with = "dir")]
    pub(super) format: Option<Format>,
    /// Write keys named 0, 1, 2 as a list in JSON, YAML and TOML
    #[arg(long)]
    pub(super) lists: bool,
    /// Treat PATH as a directory
    #[arg(long)]
    pub(super) dir: bool,
    #[command(flatten)]
    pub(super) leased: LeasedFlags,
    /// Write the export even if it has no keys
    #[arg(long)]
    pub(super) allow_empty: bool,
    /// Replace files that exist
    #[arg(long)]
    pub(super) force: bool,
}

impl Export {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        let is_directory = self.path.as_os_str() != "-" && self.path.is_dir();
        let tree = self.dir || is_directory || self.path.as_os_str().as_bytes().ends_with(b"/");
        if tree && self.format.is_some() {
            return Err(Failure::Usage(format!("--format is for a file, but {} is a directory", shown(&self.path))));
        }
        // `backup.json` is the usual name of a dump.
        let named = Format::of_name(&self.path).filter(|named| *named != Format::Json);
        let format = (!tree).then(|| self.format.or(named).unwrap_or(Format::Kvdb));
        self.write(format, None, context).await?;
        remark_if_ignored(
            self.lists && !format.is_some_and(Format::is_nested),
            "--lists",
            "--format json, yaml and toml",
        );
        remark_if_ignored(self.force && !tree && self.path.as_os_str() == "-", "--force", "a file or a directory");
        Ok(())
    }

    /// Writes a snapshot at the revision `at`: to a file or stdout if there is a `file_format`, and otherwise to a directory.
    /// If a signal interrupts the export, no file is left behind.
    pub(super) async fn write(
        &self,
        file_format: Option<Format>,
        at: Option<Revision>,
        context: &mut Context,
    ) -> Result<(), Failure> {
        context.reads_once = true;
        context.subject = Some(Subject::Directory(self.prefix.first().cloned().unwrap_or_default()));
        let kv = context.kv().await?;
        Signals::listen()?.interrupt(self.write_from(kv, file_format, at, context)).await?;
        // Close now, so that an error of the close comes before the caller's remarks.
        context.close(Ok(())).await
    }

    async fn write_from(
        &self,
        kv: &Handle,
        format: Option<Format>,
        at: Option<Revision>,
        context: &Context,
    ) -> Result<(), Failure> {
        let prefixes: Vec<&str> = self.prefix.iter().map(String::as_str).collect();
        let mut options = SnapshotOptions::default();
        options.at = at;
        let progress = ticking("keys");
        let snapshot = kv.snapshot_opts(&prefixes, options).await?;
        progress.finish_and_clear();
        self.check_contents(kv, &snapshot, context).await?;
        let mut staging = Staging::new(self.force);
        if let Some(file) = file_of(context.uri()) {
            staging.protect(&file);
        }
        let mut source = formats::Export {
            snapshot: &snapshot,
            leased: Leased::new(self.leased),
            records_expiry: matches!(format, Some(Format::Kvdb | Format::Ls)),
            is_dump: format.is_some_and(|format| !format.is_document()),
            progress: ticking("keys"),
        };
        let path = &self.path;
        let written = match format.map(|format| Writer { format, lists: self.lists }) {
            Some(writer) if path.as_os_str() == "-" => {
                write_stdout(&mut source, writer, context.out).await.map(|()| None)?
            }
            Some(writer) => Some(write_file(&mut source, path, writer, staging).await?),
            None => Some(write_tree(&mut source, path, staging).await?),
        };
        source.progress.finish_and_clear();
        source.leased.report();
        let Some((keys, bytes)) = written else { return Ok(()) };
        let revision = snapshot.revision();
        context.out.print(
            || json!({ "keys": keys, "bytes": bytes, "revision": revision, "path": path.to_string_lossy() }),
            || format!("wrote {} at revision {revision} to {}", count_keys(keys), shown(path)),
        )
    }

    /// Explains the directories that are empty, and fails if all are: a mistyped domain must not replace a backup.
    async fn check_contents(&self, kv: &Handle, snapshot: &Snapshot, context: &Context) -> Result<(), Failure> {
        let foreign = ForeignData::new(context)?;
        let whole_domain = [String::new()];
        let mut has_keys = false;
        for prefix in if self.prefix.is_empty() { &whole_domain } else { self.prefix.as_slice() } {
            if !snapshot.list(prefix).limit(1).names().await?.is_empty() {
                has_keys = has_keys || self.writes_any_key(snapshot, prefix).await?;
            } else {
                foreign.check_directory(snapshot, prefix).await?;
                empty_directory::explain(context, &[kv], prefix, USE_GET).await;
            }
        }
        if has_keys || self.allow_empty {
            return Ok(());
        }
        let message = "there are no keys to write, so nothing was written; check the store, the domain and the prefix, or add \
                       --allow-empty";
        Err(Failure::Refused { kind: "NoKeys", message: message.to_owned() })
    }

    async fn writes_any_key(&self, snapshot: &Snapshot, prefix: &str) -> Result<bool> {
        let mut leased = Leased::new(self.leased);
        let mut pages = snapshot.list(prefix).pages().await?;
        while let Some(mut page) = pages.next().await.transpose()? {
            leased.apply(&mut page.pairs);
            if !page.pairs.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
