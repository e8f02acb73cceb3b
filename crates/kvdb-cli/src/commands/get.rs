use clap::Args;
use kvdb::prelude::*;

use crate::failure::Failure;
use crate::foreign_data::ForeignData;
use crate::slashes::Subject;
use crate::store::Context;
use crate::{arguments, key, output};

/// Print the value of a key
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb get config/greeting
  kvdb get image > image.png         the bytes, unchanged
  kvdb get config/greeting --json    with revisions, version and lease
  kvdb get config/greeting --at 7    the value at revision 7

Exits with 3 if the key does not exist.")]
pub(crate) struct Get {
    #[arg(value_parser = key::parse)]
    key: String,
    /// Read the value at this past revision
    #[arg(long, value_name = "REVISION", value_parser = arguments::revision)]
    at: Option<u64>,
}

impl Get {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        context.subject = Some(Subject::Key(self.key.clone()));
        let foreign = ForeignData::new(context)?;
        let kv = context.kv().await?;
        let out = context.out;
        let get = kv.get(&self.key);
        let get = match self.at {
            Some(revision) => get.at(Revision::new(revision)),
            None => get,
        };
        let Some(pair) = get.await? else {
            let why = directory_hint(kv, &self.key).await.or(foreign.advice(Target::Key(&self.key)).await);
            return Err(not_found(kv, &self.key, why).into());
        };
        if out.is_json() { out.line(&output::pair_json(&pair).to_string()) } else { out.value(&pair.value) }
    }
}

/// The error about a key that does not exist.
pub(super) fn not_found(kv: &Handle, key: &str, why: Option<String>) -> Error {
    let error = Error::new(ErrorKind::NotFound, why.unwrap_or_default());
    error.with_operation(kvdb::Operation::Get).with_key(key).with_backend(kv.info().backend)
}

/// Returns which command to use if a name is a directory.
pub(super) async fn directory_hint(kv: &Handle, name: &str) -> Option<String> {
    let has_keys = !kv.list(name).limit(1).await.ok()?.is_empty();
    let name = key::shown(name);
    has_keys.then(|| format!("it is a directory; `kvdb ls {name}` lists its keys; `del`, `cp` and `mv` take --tree"))
}
