//! The calls around the socket that differ between Linux and other Unix systems.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

#[cfg(target_os = "linux")]
pub(super) use linux::{RECEIVE, SEND, has_acl, set_rights, short_path};
#[cfg(not(target_os = "linux"))]
pub(super) use other::{RECEIVE, SEND, has_acl, set_rights, short_path};

/// Fails unless this is a socket of ours. Another user may have put a link in its place.
fn check_own_socket(found: &Metadata) -> io::Result<()> {
    let is_ours =
        found.file_type().is_socket() && found.nlink() == 1 && found.uid() == rustix::process::geteuid().as_raw();
    if is_ours { Ok(()) } else { Err(io::Error::other("another program replaced the socket")) }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd as _;
    use std::path::{Path, PathBuf};

    use rustix::fs::{AtFlags, Gid, Mode, OFlags};
    use rustix::net::{RecvFlags, SendFlags};

    pub(in crate::shared) const SEND: SendFlags = SendFlags::NOSIGNAL;
    pub(in crate::shared) const RECEIVE: RecvFlags = RecvFlags::CMSG_CLOEXEC;

    /// Opens `path` without following a symlink. Also returns a short path to the open file.
    fn open(path: &Path) -> io::Result<(PathBuf, File)> {
        let file =
            File::from(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
        Ok((format!("/proc/self/fd/{}", file.as_raw_fd()).into(), file))
    }

    /// Returns a short path without needing a temporary directory.
    pub(in crate::shared) fn short_path(directory: &Path, name: &str) -> Option<(PathBuf, Box<dyn Send>)> {
        open(directory).ok().map(|(path, open)| (path.join(name), Box::new(open) as _))
    }

    pub(in crate::shared) fn has_acl(file: &File) -> bool {
        rustix::fs::fgetxattr(file, "system.posix_acl_access", &mut [0_u8; 0]).is_ok()
    }

    /// Sets the mode and the group of our socket. Linux has no `chmod` that refuses to follow a link.
    pub(in crate::shared) fn set_rights(socket: &Path, mode: u16, group: u32) -> io::Result<()> {
        let (path, socket) = open(socket)?;
        super::check_own_socket(&socket.metadata()?)?;
        // This fails if the user is not in the group, but then the socket does not need that group.
        let _ = rustix::fs::chownat(&socket, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH);
        Ok(rustix::fs::chmod(path, Mode::from_raw_mode(mode.into()))?)
    }
}

#[cfg(not(target_os = "linux"))]
mod other {
    use std::fs::File;
    use std::io;
    use std::path::{Path, PathBuf};

    use rustix::fs::{AtFlags, CWD, Mode};
    use rustix::net::{RecvFlags, SendFlags};

    /// macOS has neither flag. That is harmless: Rust programs ignore SIGPIPE, and received descriptors are closed
    /// immediately.
    pub(in crate::shared) const SEND: SendFlags = SendFlags::empty();
    pub(in crate::shared) const RECEIVE: RecvFlags = RecvFlags::empty();

    pub(in crate::shared) fn short_path(_directory: &Path, _name: &str) -> Option<(PathBuf, Box<dyn Send>)> {
        None
    }

    /// The ACLs of macOS do not change what the mode means.
    pub(in crate::shared) const fn has_acl(_file: &File) -> bool {
        false
    }

    pub(in crate::shared) fn set_rights(socket: &Path, mode: u16, group: u32) -> io::Result<()> {
        super::check_own_socket(&socket.symlink_metadata()?)?;
        // This fails if the user is not in the group, but then the socket does not need that group.
        let _ = std::os::unix::fs::lchown(socket, None, Some(group));
        Ok(rustix::fs::chmodat(CWD, socket, Mode::from_bits_truncate(mode as _), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}
