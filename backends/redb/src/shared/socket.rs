//! The socket of a file, and the proof that both ends may write the file.
//!
//! A peer sends its open descriptor of the file, and the owner checks that it is open for writing. So the system's own rules
//! decide, also ACLs and read-only mounts. That descriptor must not reach a stranger: the peer first checks the user who listens.

use std::fs::{File, Metadata};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Gid, Mode, OFlags};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use rustix::process::geteuid;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// The longest path of a socket on Linux.
const PATH_BYTES: usize = 107;

/// Returns whether two results of `stat` are of one file.
pub(super) fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Returns a path to an open file that is short, and that stays right if the file is renamed.
fn path_of(open: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", open.as_raw_fd()).into()
}

/// The place of a file's socket: beside the file, after all symbolic links.
#[derive(Debug)]
pub(super) struct Address {
    directory: File,
    path: PathBuf,
}

impl Address {
    pub(super) fn of(path: &Path, file: &File) -> io::Result<Self> {
        let real = path.canonicalize()?;
        let parent = real.parent().unwrap_or(Path::new("/"));
        let directory = File::from(rustix::fs::open(parent, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
        // By the inode, so that a file that replaces this one has another socket.
        let name = format!(".kvdb-{}.sock", file.metadata()?.ino());
        let short = Some(parent.join(&name)).filter(|path| path.as_os_str().len() <= PATH_BYTES);
        Ok(Self { path: short.unwrap_or_else(|| path_of(&directory).join(name)), directory })
    }

    /// Connects to the owner. Returns also its name for messages.
    ///
    /// # Errors
    /// `PermissionDenied` if its user is not known to be a writer of the file.
    pub(super) async fn connect(&self, file: &File) -> io::Result<(UnixStream, String)> {
        let stream = UnixStream::connect(&self.path).await?;
        let owner = stream.peer_cred()?;
        if !self.may_write(owner.uid(), owner.gid(), file)? {
            let message = format!(
                "user {} listens there, and neither owns the file nor is in a group that may write it",
                owner.uid()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        // A process in another container has no number here.
        let name =
            owner.pid().filter(|pid| *pid > 0).map_or("another process".to_owned(), |pid| format!("process {pid}"));
        Ok((stream, name))
    }

    fn may_write(&self, uid: u32, gid: u32, file: &File) -> io::Result<bool> {
        let found = file.metadata()?;
        if [0, found.uid(), geteuid().as_raw()].contains(&uid) {
            return Ok(true);
        }
        // With an ACL, the mode does not show the rights of the group.
        let has_acl = rustix::fs::fgetxattr(file, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
        if has_acl || found.mode() & 0o020 == 0 {
            return Ok(false);
        }
        // Only a member can give its socket to a group. In a directory that is open to all, the socket can inherit it.
        let socket = self.path.symlink_metadata()?;
        let is_member =
            (socket.uid(), socket.gid()) == (uid, found.gid()) && self.directory.metadata()?.mode() & 0o002 == 0;
        Ok(gid == found.gid() || is_member || found.mode() & 0o002 != 0)
    }
}

/// The owner's socket. Drop it after the file is closed.
#[derive(Debug)]
pub(super) struct Socket {
    address: Address,
    pub(super) listener: UnixListener,
    /// The file, opened once more so that it has a lock of its own.
    pub(super) file: File,
}

impl Socket {
    /// Listens for the peers of a file that this handle has locked. Replaces the socket of an earlier owner.
    pub(super) fn bind(path: &Path, locked: &File) -> io::Result<Self> {
        let (file, found) = (File::open(path)?, locked.metadata()?);
        if !is_same(&file.metadata()?, &found) {
            return Err(io::Error::other("the file was replaced"));
        }
        let address = Address::of(path, &file)?;
        match std::fs::remove_file(&address.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        rustix::fs::fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
        rustix::net::bind(&socket, &SocketAddrUnix::new(&address.path)?)?;
        if found.uid() != geteuid().as_raw() || found.mode() & 0o022 != 0 {
            open_to_others(&address.path, found.gid())?;
        }
        // The system lowers the backlog to its own limit.
        rustix::net::listen(&socket, i32::MAX)?;
        Ok(Self { address, listener: socket.into(), file })
    }
}

/// Lets other users connect; [`admit`] checks them. Another user may have put a link in the socket's place.
fn open_to_others(path: &Path, group: u32) -> io::Result<()> {
    let socket = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    let found = socket.metadata()?;
    if !found.file_type().is_socket() || found.nlink() != 1 || found.uid() != geteuid().as_raw() {
        return Err(io::Error::other("another program replaced the socket"));
    }
    // This fails for a user who is not in the group, and who then does not need it.
    let _ = rustix::fs::chownat(&socket, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH);
    Ok(rustix::fs::chmod(path_of(&socket), Mode::from_raw_mode(0o666))?)
}

impl Drop for Socket {
    fn drop(&mut self) {
        // If the file is locked, the socket belongs to the next owner.
        if self.file.try_lock().is_ok() {
            let _ = std::fs::remove_file(&self.address.path);
            let _ = self.file.unlock();
        }
    }
}

/// Sends the peer's descriptor of the file.
pub(super) async fn prove(stream: &UnixStream, file: &File) -> io::Result<()> {
    let send = || {
        let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file.as_fd()]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        Ok(rustix::net::sendmsg(stream, &[IoSlice::new(b"k")], &mut control, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Waits for the descriptor of a peer, and fails unless it can read and write this file.
pub(super) async fn admit(stream: &UnixStream, file: &Metadata) -> io::Result<()> {
    let receive = || -> io::Result<Option<OwnedFd>> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        Ok(control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        }))
    };
    let proof = File::from(stream.async_io(Interest::READABLE, receive).await?.ok_or(io::ErrorKind::PermissionDenied)?);
    let may_write = rustix::fs::fcntl_getfl(&proof)? & OFlags::ACCMODE == OFlags::RDWR;
    if may_write && is_same(&proof.metadata()?, file) { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
