//! The task of a handle that connects to the owner of the file, or becomes the owner.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvdb_core::backend::{Backend as _, Backoff, Error, ErrorKind, Gate, Result};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::link::{Connection, Link, silent};
use super::server;
use super::socket::{Address, Socket, is_same};
use crate::config::Sharing;
use crate::error::Failure;
use crate::{RedbBackend, RedbConfig};

/// How long an open waits for a process that has the file and no socket. An owner creates its socket right after it has the lock.
const UNSHARED: Duration = Duration::from_secs(1);

/// What a handle is at the moment.
#[derive(Clone)]
pub(super) enum Role {
    /// The owner has gone. A handle without calls does not take the file over, because that reads all keys.
    Idle,
    /// It looks for the owner. The failure is that of a call whose time ends now.
    Seeking(Failure),
    /// It has the file's lock and reads the store.
    Loading,
    Peer(Arc<Link>),
    /// [`State::owned`] is set. An owner stays the owner.
    Owner,
    /// It cannot go on: the file is gone or damaged, or the handle is closed.
    Ended(Failure),
}

/// What the handle shares with its task.
pub(super) struct State {
    pub(super) role: watch::Sender<Role>,
    /// A call waits for an owner.
    pub(super) wanted: Notify,
    pub(super) owned: OnceLock<Arc<RedbBackend>>,
    /// The store's id and epoch, as the first owner has sent them.
    pub(super) first: OnceLock<(u128, u128)>,
    pub(super) gate: Gate,
}

impl State {
    async fn closed(&self) {
        drop(self.gate.subscribe().wait_for(|closed| *closed).await);
    }
}

/// The file as one handle looks for it.
pub(super) struct Seeker {
    pub(super) state: Arc<State>,
    pub(super) path: PathBuf,
    pub(super) config: RedbConfig,
    pub(super) sharing: Sharing,
    /// The file that the handle has been a peer of. It is the peer's proof, and keeps the number of the inode taken.
    pub(super) file: Option<Arc<File>>,
}

enum Found {
    Owner(Box<Connection>),
    File(RedbBackend, Option<Socket>),
}

impl Drop for Seeker {
    fn drop(&mut self) {
        // Also if the runtime has dropped the task.
        self.state.role.send_if_modified(|role| {
            let is_open = !matches!(role, Role::Ended(_));
            if is_open {
                *role = Role::Ended(Failure::from(&Gate::closed_error()));
            }
            is_open
        });
    }
}

impl Seeker {
    /// Runs until the handle is closed. Returns the result of closing the file.
    pub(super) async fn run(mut self) -> Result<()> {
        let state = Arc::clone(&self.state);
        loop {
            let mut connection = match self.find().await {
                Ok(Found::Owner(connection)) => connection,
                Ok(Found::File(backend, socket)) => return self.own(Arc::new(backend), socket).await,
                Err(error) => {
                    state.role.send_replace(Role::Ended(Failure::from(&error)));
                    return Ok(());
                }
            };
            let _ = state.first.set((connection.link.welcome.store, connection.link.welcome.epoch));
            state.role.send_replace(Role::Peer(Arc::clone(&connection.link)));
            tokio::select! {
                () = connection.run() => {}
                () = state.closed() => return Ok(()),
            }
            // First, so that the calls that are repeated find no dead link.
            state.role.send_replace(Role::Idle);
            drop(connection);
            tokio::select! {
                biased;
                () = state.closed() => return Ok(()),
                () = state.wanted.notified() => {}
            }
        }
    }

    async fn own(&self, backend: Arc<RedbBackend>, socket: Option<Socket>) -> Result<()> {
        let state = &self.state;
        let served = match socket
            .map(|socket| server::start(Arc::clone(&backend), socket, state.gate.subscribe()))
            .transpose()
        {
            Ok(served) => served,
            Err(error) => {
                let closed = backend.close().await;
                state.role.send_replace(Role::Ended(self.cannot_share(&error)));
                return closed;
            }
        };
        let _ = state.owned.set(Arc::clone(&backend));
        state.role.send_replace(Role::Owner);
        state.closed().await;
        let closed = match served {
            Some(served) => served.await.unwrap_or(Ok(())),
            None => Ok(()),
        };
        closed.and(backend.close().await)
    }

    fn cannot_share(&self, error: &io::Error) -> Failure {
        cannot_share(error).at(&self.path.display().to_string())
    }

    /// Connects to the owner or opens the file, whichever succeeds first.
    async fn find(&mut self) -> Result<Found> {
        let (is_first, name) = (self.file.is_none(), self.path.display().to_string());
        let mut backoff = Backoff::between(Duration::from_millis(1), Duration::from_millis(40));
        let mut seen_socket = Instant::now();
        loop {
            self.state.gate.check()?;
            self.check_identity()?;
            let refusal = match self.connect().await {
                Ok(connection) => return Ok(Found::Owner(Box::new(connection))),
                Err(refusal) => refusal,
            };
            self.state.gate.check()?;
            match self.open().await {
                Err(error) if error == ErrorKind::AlreadyOpen => {}
                Ok(found) => return self.check_identity().map(|()| found),
                Err(error) => return self.check_identity().and(Err(error)),
            }
            let why = match refusal.kind() {
                io::ErrorKind::NotFound => {
                    "does not share it: close it first, or open it there with `shared=true`".to_owned()
                }
                _ => format!("its socket cannot be used: {refusal}"),
            };
            let message = format!("{name}: another handle or process has the file open, and {why}");
            if !matches!(
                refusal.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported
            ) {
                // An owner is opening or closing the file.
                seen_socket = Instant::now();
            } else if is_first && seen_socket.elapsed() > UNSHARED {
                return Err(Error::new(ErrorKind::AlreadyOpen, message));
            }
            let kind = if is_first { ErrorKind::AlreadyOpen } else { ErrorKind::Unavailable };
            self.state.role.send_replace(Role::Seeking(Failure::new(kind, message)));
            backoff.pause().await;
        }
    }

    /// Fails if the path no longer leads to the file that this handle has used.
    fn check_identity(&self) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        match (file.metadata(), self.path.metadata()) {
            (Ok(known), Ok(found)) if is_same(&known, &found) => Ok(()),
            _ => {
                let path = self.path.display();
                let message =
                    format!("{path}: the file was moved, replaced or removed while it was open: open the store again");
                Err(Error::new(ErrorKind::StoreGone, message))
            }
        }
    }

    async fn connect(&mut self) -> io::Result<Connection> {
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            // Opening a device or a pipe can have effects.
            None if self.path.is_file() => Arc::new(File::options().read(true).write(true).open(&self.path)?),
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        let (stream, owner) = Address::of(&self.path, &file)?.connect(&file).await?;
        self.state.role.send_replace(Role::Seeking(silent(&owner).at(&self.path.display().to_string())));
        let connection = tokio::select! {
            connection = Connection::open(stream, owner, &file) => connection?,
            () = self.state.closed() => return Err(io::ErrorKind::Interrupted.into()),
        };
        // The app may change its directory before a take-over.
        self.path = std::path::absolute(&self.path)?;
        (self.file, self.config.create) = (Some(file), false);
        Ok(connection)
    }

    /// Opens the file if it is free. The socket exists before the store is read, so that peers know that they can wait.
    async fn open(&self) -> Result<Found> {
        let (bound, mut socket) = oneshot::channel();
        let (state, path, sharing) = (Arc::clone(&self.state), self.path.clone(), self.sharing);
        let when_locked = move |file: &File| {
            state.role.send_replace(Role::Loading);
            match Socket::bind(&path, file) {
                Ok(socket) => drop(bound.send(socket)),
                Err(_) if sharing == Sharing::IfPossible => {}
                Err(error) => return Err(cannot_share(&error)),
            }
            Ok(())
        };
        let backend = RedbBackend::open_if_free(&self.path, self.config.clone(), when_locked).await?;
        Ok(Found::File(backend, socket.try_recv().ok()))
    }
}

fn cannot_share(error: &io::Error) -> Failure {
    let message = format!(
        "`shared=true` needs a socket in the directory of the file: {error}. Make the directory writable, or use `shared=auto`"
    );
    Failure::new(ErrorKind::InvalidConfig, message)
}
