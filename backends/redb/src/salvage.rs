//! Moves a corrupt file out of the way.

use std::ffi::OsString;
use std::path::Path;

use kvdb_core::registry::Salvage;
use kvdb_core::{ErrorKind, Result};

use crate::backend::DEFAULT_PATH;
use crate::error::Failure;
use crate::file::sync_name;

/// Parts of the messages about an intact file of another program or another release.
const INTACT: [&str; 4] =
    ["a Bolt file", "of another program", "is not a kvdb store: name another", "the release that wrote it"];

pub(crate) const SALVAGE: Salvage = Salvage {
    is_damage: |error| *error == ErrorKind::Corrupt && !INTACT.iter().any(|text| error.message().contains(text)),
    set_aside: |endpoints, _, suffix| {
        let path = endpoints.into_iter().find(|path| !path.is_empty()).unwrap_or_else(|| DEFAULT_PATH.to_owned());
        Box::pin(async move { set_aside(Path::new(&path), &suffix) })
    },
};

/// Renames the file itself rather than a link to it, so that the new store gets the same place.
fn set_aside(path: &Path, suffix: &str) -> Result<String> {
    let failed = |source| Failure::of(redb::Error::Io(source)).at(&path.display().to_string()).error();
    let file = path.canonicalize().map_err(failed)?;
    let mut name = OsString::from(&file);
    name.push(format!(".{suffix}"));
    if Path::new(&name).symlink_metadata().is_ok() {
        return Err(failed(std::io::ErrorKind::AlreadyExists.into()));
    }
    std::fs::rename(&file, &name).map_err(failed)?;
    sync_name(&file);
    Ok(format!("the file {}", Path::new(&name).display()))
}
