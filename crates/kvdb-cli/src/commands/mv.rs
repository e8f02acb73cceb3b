use clap::Args;
use kvdb::recipes::Transfer;

use super::cp::Keys;
use crate::failure::Failure;
use crate::store::Context;

/// Rename a key or a directory
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb mv config/colour config/color
  kvdb mv config/color retired/    writes retired/color
  kvdb mv --tree staging live

It is one transaction if the keys fit into one. Otherwise it copies all keys before it deletes one, and tells you so. Keys with a \
TTL or a lease are refused. Exits with 3 if there is nothing to move, and with 4 if a key exists or was written meanwhile.

If it is interrupted, the same command continues.")]
pub(crate) struct Mv {
    #[command(flatten)]
    keys: Keys,
}

impl Mv {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        self.keys.transfer(context, "moved", Transfer::rename).await
    }
}
