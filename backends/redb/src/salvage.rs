//! Moves a corrupt file out of the way.

use std::ffi::OsString;
use std::path::Path;

use kvdb_core::registry::Salvage;
use kvdb_core::{ErrorKind, Result};

use crate::backend::DEFAULT_PATH;
use crate::error::failed_at;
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
    let failed = |source: std::io::Error| failed_at(path, source);
    let file = path.canonicalize().map_err(failed)?;
    let mut name = OsString::from(&file);
    name.push(format!(".{suffix}"));
    if Path::new(&name).symlink_metadata().is_ok() {
        return Err(failed(std::io::ErrorKind::AlreadyExists.into()));
    }
    std::fs::rename(&file, &name).map_err(failed)?;
    sync_name(&file);
    let remains = format!("the file {}", Path::new(&name).display());
    #[cfg(unix)]
    if let Err(error) = create_like(&file, Path::new(&name)) {
        return Ok(format!("{remains} (give the new file the same owner and permissions, which failed: {error})"));
    }
    Ok(remains)
}

/// Creates an empty file that the users of `old` can open, because an operator often restores as another user than the app.
#[cfg(unix)]
fn create_like(path: &Path, old: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};

    let rights = old.metadata()?;
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    // Only root may give a file away.
    let has_owner = fchown(&file, Some(rights.uid()), Some(rights.gid()));
    let has_group = has_owner.is_ok() || fchown(&file, None, Some(rights.gid())).is_ok();
    // Under a POSIX ACL, the group's bits are only a mask.
    #[cfg(target_os = "linux")]
    {
        const ACL: &str = "system.posix_acl_access";
        let mut acl = vec![0; 1 << 16];
        if has_group && let Ok(length) = rustix::fs::getxattr(old, ACL, &mut acl[..]) {
            acl.truncate(length);
            rustix::fs::fsetxattr(&file, ACL, &acl, rustix::fs::XattrFlags::empty())?;
            return has_owner;
        }
    }
    file.set_permissions(std::fs::Permissions::from_mode(rights.mode() & if has_group { 0o777 } else { 0o707 }))?;
    has_owner
}
