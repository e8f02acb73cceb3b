use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use kvdb::prelude::*;

use crate::child::Fenced;
use crate::failure::Failure;
use crate::foreign_data::ForeignData;
use crate::output;
use crate::slashes::Subject;
use crate::store::{Context, MissingFile};
use crate::{arguments, input, key, store};

/// Write a key
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb put config/greeting hello
  kvdb put image --file image.png        any bytes, up to the store's limit
  date | kvdb put now -                  the value from stdin
  kvdb put session/42 here --ttl 30s     expires after 30 seconds
  kvdb put job/owner me --create         only if the key does not exist
  kvdb put counter 8 --if-value 7        only if the value is still 7
  kvdb put counter 8 --if-revision 12    only if not written since revision 12

Exits with 4 if a condition failed, and with 3 if the key must exist and does not.")]
pub(crate) struct Put {
    #[arg(value_parser = key::parse)]
    key: String,
    /// The value; `-` reads it from stdin. Put `--` before a value that begins with a dash
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from this file; `-` is stdin
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Delete the key after this time
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, conflicts_with = "lease")]
    ttl: Option<Duration>,
    /// Attach the key to this lease (see `kvdb lease`)
    #[arg(long, value_name = "ID")]
    lease: Option<LeaseId>,
    /// Only if the key does not exist
    #[arg(long, conflicts_with_all = ["update", "if_revision", "if_value"])]
    create: bool,
    /// Only if the key exists
    #[arg(long)]
    update: bool,
    /// Only if this revision was the last write to the key
    #[arg(long, value_name = "REVISION", value_parser = arguments::revision)]
    if_revision: Option<u64>,
    /// Only if the key has exactly this value
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    if_value: Option<String>,
    #[command(flatten)]
    fenced: Fenced,
}

impl Put {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.missing_file = MissingFile::Create;
        context.subject = Some(Subject::Key(self.key.clone()));
        let fence = self.fenced.fence()?;
        // Read the value before opening the store, so that a file store is not locked while the user types.
        let value = self.value(context)?;
        let foreign = ForeignData::new(context)?;
        let kv = context.kv().await?;
        foreign.check_key(kv, &self.key).await?;
        let mut put = self.add_options(kv.put(&self.key, value));
        if let Some(fence) = fence {
            put = put.fenced_by(fence);
        }
        let pair = put.await?;
        context.out.print(
            || output::pair_json(&pair),
            || {
                let verb = if pair.action == KvAction::Create { "created" } else { "set" };
                format!("{verb} {} at revision {}", key::shown(&pair.key), pair.modified_index)
            },
        )
    }

    fn add_options<'a>(&self, mut put: kvdb::builders::Put<'a, Handle>) -> kvdb::builders::Put<'a, Handle> {
        if self.create {
            put = put.if_absent();
        }
        if self.update {
            put = put.if_present();
        }
        if let Some(revision) = self.if_revision {
            put = put.if_revision(revision);
        }
        if let Some(value) = &self.if_value {
            put = put.if_value(value);
        }
        if let Some(ttl) = self.ttl {
            put = put.ttl(ttl);
        }
        if let Some(lease) = &self.lease {
            put = put.lease(lease);
        }
        put
    }

    fn value(&self, context: &Context) -> Result<Bytes, Failure> {
        match (&self.file, self.value.as_deref()) {
            (Some(path), _) => read_value(path, &self.key, context),
            (None, None | Some("-")) => read_value(Path::new("-"), &self.key, context),
            (None, Some(value)) => Ok(Bytes::copy_from_slice(value.as_bytes())),
        }
    }
}

/// Reads the value for a key from a file; `-` is stdin.
pub(super) fn read_value(path: &Path, key: &str, context: &Context) -> Result<Bytes, Failure> {
    let allowed = store::parse(context.uri())?.option("max_value_bytes").and_then(|bytes| bytes.parse().ok());
    let limit = input::VALUE_BYTES.max(allowed.unwrap_or(0));
    let (name, read) = if path.as_os_str() == "-" {
        ("stdin".to_owned(), input::read_at_most(std::io::stdin().lock(), limit))
    } else {
        (path.display().to_string(), File::open(path).and_then(|file| input::read_at_most(file, limit)))
    };
    let value = read.map_err(|error| Failure::Io(format!("cannot read {name}"), error))?;
    let message = || format!("{name} has more than {} MiB; store a smaller value", limit >> 20);
    Ok(value.ok_or_else(|| Error::new(ErrorKind::TooLarge { limit }, message()).with_key(key))?.into())
}
