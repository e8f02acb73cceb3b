//! A file with `shared=true`.

use std::io::Write as _;
use std::path::Path;

use kvdb_core::{Handle, Options};
use tokio::runtime::Runtime;

use super::Failure;
use super::keys::DOMAIN;

pub(super) async fn open(path: &Path) -> Result<Handle, Failure> {
    let (endpoints, options) = (vec![path.display().to_string()], Options::new().set("shared", true));
    Ok(Handle::connect(&kvdb_redb::FACTORY, endpoints, DOMAIN, &options).await?)
}

/// Keeps the file open until stdin ends.
pub(crate) fn own(path: &Path) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let _kv = runtime.block_on(open(path))?;
    writeln!(std::io::stdout())?;
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    Ok(())
}
