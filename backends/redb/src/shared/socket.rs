//! Manages a shared file's socket, and verifies that both ends have write access to the file.
//!
//! A peer sends its file descriptor as *proof*, and the owner checks that it is open for writing. This leaves the decision
//! to the OS, including ACLs and read-only mounts. The descriptor must not reach an unauthorized process, so the peer first
//! checks which user is listening.

use std::fs::{File, Metadata};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, SendAncillaryBuffer, SendAncillaryMessage};
use rustix::process::geteuid;
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::{hand_over_request, system};

/// The longest path of a socket on macOS and the BSDs. Linux allows 107 bytes.
const PATH_BYTES: usize = 103;

/// How many socket names to try. In a sticky directory we cannot remove a socket left behind by another user's killed
/// process, so each other user can block one name.
const NAMES: usize = 16;

pub(super) fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn rights(file: &Metadata) -> (u32, u32, u32) {
    (file.uid(), file.gid(), file.mode())
}

/// The location of a file's socket: beside the file, after resolving symlinks.
#[derive(Debug)]
pub(super) struct Address {
    directory: PathBuf,
    /// Part of every name, so that a replacement file gets a different socket.
    inode: u64,
}

impl Address {
    pub(super) fn of(path: &Path, file: &File) -> io::Result<Self> {
        let directory = path.canonicalize()?.parent().unwrap_or(Path::new("/")).to_owned();
        Ok(Self { directory, inode: file.metadata()?.ino() })
    }

    /// Returns the candidate socket names. An owner binds the first available one. Release 75ab508 knows only the first
    /// name.
    fn names(&self) -> impl Iterator<Item = String> {
        let inode = self.inode;
        (0..NAMES).map(move |n| if n == 0 { format!(".kvdb-{inode}.sock") } else { format!(".kvdb-{inode}.{n}.sock") })
    }

    pub(super) fn request_path(&self) -> PathBuf {
        self.directory.join(format!(".kvdb-{}.knock", self.inode))
    }

    /// Returns a path to `name` that fits in a socket address. The path is valid until the returned guard is dropped.
    fn short_path(&self, name: &str) -> io::Result<(PathBuf, Box<dyn Send>)> {
        let fits = |path: &Path| path.as_os_str().len() <= PATH_BYTES;
        let direct = self.directory.join(name);
        if fits(&direct) {
            return Ok((direct, Box::new(())));
        }
        let by_link = || -> io::Result<(PathBuf, Box<dyn Send>)> {
            let private =
                tempfile::Builder::new().permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700)).tempdir()?;
            let link = private.path().join("d");
            std::os::unix::fs::symlink(&self.directory, &link)?;
            let path = Some(link.join(name)).filter(|path| fits(path));
            Ok((path.ok_or_else(|| io::Error::other("its path and TMPDIR are too long"))?, Box::new(private)))
        };
        by_link().or_else(|error| system::short_path(&self.directory, name).ok_or(error))
    }

    /// Connects to the owner, and also returns its name for error messages.
    ///
    /// # Errors
    /// `NotFound` if there is no socket. `PermissionDenied` if the owner's user is not known to be a writer of the file.
    pub(super) async fn connect(&self, file: &File) -> io::Result<(UnixStream, String)> {
        let mut refusal = io::ErrorKind::NotFound.into();
        for name in self.names() {
            match self.connect_to(&name, file).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => refusal = error,
                connected => return connected,
            }
        }
        Err(refusal)
    }

    async fn connect_to(&self, name: &str, file: &File) -> io::Result<(UnixStream, String)> {
        let socket = self.directory.join(name).symlink_metadata()?;
        let (path, _valid) = self.short_path(name)?;
        let stream = UnixStream::connect(path).await?;
        let owner = stream.peer_cred()?;
        if !self.may_write(owner.uid(), owner.gid(), file, &socket)? {
            let message = format!(
                "user {} listens there, and neither owns the file nor is in a group that may write it",
                owner.uid()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        // A process in another container has no PID in our namespace.
        let name =
            owner.pid().filter(|pid| *pid > 0).map_or("another process".to_owned(), |pid| format!("process {pid}"));
        Ok((stream, name))
    }

    fn may_write(&self, uid: u32, gid: u32, file: &File, socket: &Metadata) -> io::Result<bool> {
        let found = file.metadata()?;
        if [0, found.uid(), geteuid().as_raw()].contains(&uid) {
            return Ok(true);
        }
        // With an ACL, the mode does not reflect the group's permissions.
        if system::has_acl(file) || found.mode() & 0o020 == 0 {
            return Ok(false);
        }
        // Only a group member can assign its socket to that group. This proves nothing in a world-writable directory, where
        // the socket can inherit the group.
        let is_member =
            (socket.uid(), socket.gid()) == (uid, found.gid()) && self.directory.metadata()?.mode() & 0o002 == 0;
        Ok(gid == found.gid() || is_member || found.mode() & 0o002 != 0)
    }
}

/// The owner's socket. Drop it after the file is closed.
#[derive(Debug)]
pub(super) struct Socket {
    address: Address,
    /// The index of the bound name, or `None` while the socket cannot be created.
    bound: Option<usize>,
    /// The file's owner, group and mode when the socket was created. They determine the socket's permissions.
    rights: (u32, u32, u32),
    /// The last hand-over request made before this handle took the file.
    old_request: Option<(u64, i64, i64)>,
    /// The file, reopened so that it can be locked independently. Also serves as proof if this handle later becomes a peer.
    pub(super) file: File,
    /// The listener that was bound while the store was loading, until the server takes it.
    pub(super) first_listener: Option<UnixListener>,
}

impl Socket {
    /// Prepares the socket of a file that this handle has locked.
    pub(super) fn new(path: &Path, locked: &File) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        if !is_same(&file.metadata()?, &locked.metadata()?) {
            return Err(io::Error::other("the file was replaced"));
        }
        let address = Address::of(path, &file)?;
        let rights = rights(&file.metadata()?);
        let old_request = hand_over_request::identity(&address.request_path());
        Ok(Self { address, bound: None, rights, old_request, file, first_listener: None })
    }

    /// Listens for peers. Replaces the socket of an earlier owner.
    pub(super) fn bind(&mut self) -> io::Result<UnixListener> {
        let (address, found) = (&self.address, self.file.metadata()?);
        (self.bound, self.rights) = (None, rights(&found));
        for (number, name) in address.names().enumerate() {
            let path = address.directory.join(&name);
            match std::fs::remove_file(&path) {
                // It belongs to another user, in a sticky directory.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => continue,
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let (short, _valid) = address.short_path(&name)?;
            let listener = UnixListener::bind(short)?;
            listener.set_nonblocking(true)?;
            // Each peer must also prove write access; see [`admit`].
            if found.uid() != geteuid().as_raw() || found.mode() & 0o022 != 0 {
                system::set_rights(&path, 0o666, found.gid())?;
            } else {
                let _ = system::set_rights(&path, 0o600, found.gid());
            }
            self.bound = Some(number);
            return Ok(listener);
        }
        Err(io::ErrorKind::PermissionDenied.into())
    }

    /// Returns whether a new peer would find the socket. A temp file cleaner may have removed the socket or an earlier
    /// name, and peers stop searching at the first missing name.
    pub(super) fn is_found(&self) -> bool {
        let exists = |name: String| self.address.directory.join(name).symlink_metadata().is_ok();
        self.bound.is_some_and(|bound| self.address.names().take(bound + 1).all(exists))
    }

    /// Returns whether the file's permissions have changed since the socket was created, for example by `chmod`.
    pub(super) fn has_old_rights(&self) -> bool {
        self.file.metadata().is_ok_and(|found| rights(&found) != self.rights)
    }

    /// Returns whether a process requested a hand-over within `time`, and so is probably still waiting.
    pub(super) fn has_request_within(&self, time: Duration) -> bool {
        let requested = self.address.request_path().symlink_metadata().and_then(|found| found.modified());
        requested.is_ok_and(|requested| requested.elapsed().is_ok_and(|age| age < time))
    }

    /// Returns whether a hand-over was requested since this handle took the file. The requester is able to create the
    /// socket.
    pub(super) fn has_new_request(&self) -> bool {
        hand_over_request::identity(&self.address.request_path())
            .is_some_and(|request| Some(request) != self.old_request)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // If the file is locked, the socket belongs to the next owner.
        if let Some(name) = self.bound.and_then(|bound| self.address.names().nth(bound)) {
            let path = self.address.directory.join(name);
            crate::file::if_free(&self.file, || drop(std::fs::remove_file(path)));
        }
    }
}

/// Sends the peer's descriptor of the file.
pub(super) async fn prove(stream: &UnixStream, file: &File) -> io::Result<()> {
    let send = || {
        let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file.as_fd()]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        Ok(rustix::net::sendmsg(stream, &[IoSlice::new(b"k")], &mut control, system::SEND)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Receives a peer's descriptor, and fails unless it refers to `file` and is open for reading and writing.
pub(super) async fn admit(stream: &UnixStream, file: &Metadata) -> io::Result<()> {
    let receive = || -> io::Result<Option<OwnedFd>> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, system::RECEIVE)?;
        Ok(control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        }))
    };
    let proof = File::from(stream.async_io(Interest::READABLE, receive).await?.ok_or(io::ErrorKind::PermissionDenied)?);
    let may_write = rustix::fs::fcntl_getfl(&proof)? & OFlags::ACCMODE == OFlags::RDWR;
    if may_write && is_same(&proof.metadata()?, file) { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
