use std::path::PathBuf;

use clap::Args;
use kvdb::prelude::*;
use serde_json::json;

use crate::failure::Failure;
use crate::store::{Context, close};

/// Copy the file of a store, even while it is in use
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  kvdb --store redb:app.redb backup /backup/app.redb

The copy has the state at one revision, with history and leases, and can be opened like any store. It works while another \
process has the store open, where `cp` can give a broken copy. If that process writes without a pause, the command can \
fail: then the process must make the backup itself, by `kv.backup(path)`. If it uses `durability=none`, the copy can \
lack its last second of writes.

It only works on a store in a file; `kvdb snapshot` writes the keys of any store.")]
pub(crate) struct Backup {
    /// The new file, which must not exist yet
    file: PathBuf,
}

impl Backup {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        if self.file.as_os_str() == "-" {
            let message = "a backup cannot be written to stdout; name a file, or use `kvdb snapshot` to print the keys";
            return Err(Failure::Usage(message.to_owned()));
        }
        let kv = match context.open().await {
            Err(Failure::Store(error)) if *error.kind() == ErrorKind::AlreadyOpen => context.open_copy().await?,
            opened => opened?,
        };
        let written = kv.backup(&self.file).await.map_err(Failure::from);
        close(&kv, written).await?;
        let file = self.file.display();
        context.out.print(|| json!({ "backup": file.to_string() }), || format!("copied to {file}"))
    }
}
