use std::path::PathBuf;

use clap::Args;
use kvdb::Revision;

use super::export::Export;
use crate::failure::Failure;
use crate::formats::Format;
use crate::key;
use crate::store::Context;

/// Write all keys at one revision as JSON
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb snapshot                     to stdout
  kvdb snapshot backup.json         to a file that does not exist yet
  kvdb snapshot --prefix config     only the keys below config/
  kvdb snapshot --at 41 old.json    the keys as they were at revision 41
  kvdb snapshot | kvdb --store redb:copy.redb import -

`kvdb restore`, `import` and `diff` read the file. It records the domain, the directories, and when each key with a lease \
or a TTL expires. The file is complete or not created at all, and only its owner can read it (mode 0600).")]
pub(crate) struct Snapshot {
    /// The file, or `-` for stdout [default: stdout]
    file: Option<PathBuf>,
    /// Only the keys below this directory; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = key::parse)]
    prefix: Vec<String>,
    /// The keys at this past revision, if the store still has it
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    at: Option<u64>,
    /// Write the snapshot even if it has no keys
    #[arg(long)]
    allow_empty: bool,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

impl Snapshot {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        let Self { file, prefix, at, allow_empty, force } = self;
        let path = file.unwrap_or_else(|| "-".into());
        let export = Export { path, prefix, allow_empty, force, ..Export::default() };
        export.write(Some(Format::Kvdb), at.map(Revision::new), context).await
    }
}
