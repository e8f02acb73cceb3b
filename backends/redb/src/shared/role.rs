//! The task of a handle that connects to the owner of the file, or becomes the owner.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use kvdb_core::backend::{Backend as _, Backoff, Error, ErrorKind, Gate, Result};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::link::{Connection, Link, silent};
use super::socket::{Address, Socket, is_same};
use super::{server, wire};
use crate::config::Sharing;
use crate::error::Failure;
use crate::{RedbBackend, RedbConfig};

/// How long an open waits for a process that has the file and no socket. An owner creates its socket right after it has the lock,
/// and replaces a lost socket or makes way within a fraction of this.
const UNSHARED: Duration = Duration::from_secs(2);

/// When a handle that finds no socket knocks first, and how often it knocks again.
const FIRST_REQUEST_DELAY: Duration = Duration::from_millis(100);
const REQUEST_INTERVAL: Duration = Duration::from_millis(700);

/// How long a handle leaves the file to others after a hand-over. A process that is about to stop has stopped by then.
const LEFT_FOR: Duration = Duration::from_secs(1);

const UNSHARED_ADVICE: &str = "does not share it: close it first, or open it there with `shared=true`. If it has that option, \
                               one of the two processes has to be able to write the file's directory";

/// What a handle is at the moment.
#[derive(Clone)]
pub(super) enum Role {
    /// The owner has gone, or a take-over has failed. A handle without calls does not take the file over, because that reads all keys.
    Idle,
    /// It looks for the owner. The failure is that of a call whose time ends now.
    Seeking(Failure),
    /// It has the file's lock and reads the store.
    Loading,
    Peer(Arc<Link>),
    /// [`State::owned`] is set.
    Owner,
    /// It cannot go on: the file is gone or damaged, or the handle is closed.
    Ended(Failure),
}

/// What the handle shares with its task.
pub(super) struct State {
    pub(super) role: watch::Sender<Role>,
    /// A call waits for an owner.
    pub(super) wanted: Notify,
    pub(super) owned: ArcSwapOption<RedbBackend>,
    /// Requests to hand the file over. Each gets its reply when the handle does not have the file.
    pub(super) hand_overs: mpsc::UnboundedSender<oneshot::Sender<()>>,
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
    /// The file that the handle has used. It is the peer's proof, and keeps the number of the inode taken.
    pub(super) file: Option<Arc<File>>,
    pub(super) hand_overs: HandOvers,
}

/// The requests to hand the file over.
pub(super) struct HandOvers {
    pub(super) requests: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    /// The handle does not take the file before this time.
    pub(super) left_until: Instant,
}

impl HandOvers {
    fn grant(&mut self, request: Option<oneshot::Sender<()>>) {
        self.left_until = Instant::now() + LEFT_FOR;
        request.map(|request| request.send(()));
    }

    /// Runs `work`, during which the handle does not have the file, so that each request is granted at once.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                Some(request) = self.requests.recv() => self.grant(Some(request)),
                done = &mut work => return done,
            }
        }
    }
}

enum Found {
    Owner(Box<Connection>),
    File(RedbBackend, Socket, Option<UnixListener>),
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
        let mut backoff = Backoff::between(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            let is_first = state.first.get().is_none();
            let failure = match self.find().await {
                Ok(Found::Owner(connection)) => self.follow(connection).await,
                Ok(Found::File(backend, socket, listener)) => self.own(Arc::new(backend), socket, listener).await?,
                Err(error) => Some(Failure::from(&error)),
            };
            if let Some(failure) = failure {
                let is_open = !is_first || state.first.get().is_some();
                if !is_open || is_final(failure.kind()) {
                    state.role.send_replace(Role::Ended(failure));
                    return Ok(());
                }
                // An outage: the next call tries again.
                let message = format!("the file cannot be taken over: {}", cause_of_outage(&failure));
                state.role.send_replace(Role::Seeking(Failure::new(ErrorKind::Unavailable, message)));
                self.hand_overs.during(backoff.pause_until_closed(&mut state.gate.subscribe())).await;
                state.role.send_replace(Role::Idle);
            }
            tokio::select! {
                biased;
                () = state.closed() => return Ok(()),
                () = self.hand_overs.during(state.wanted.notified()) => {}
            }
        }
    }

    /// Is a peer until the owner has gone or the handle is closed.
    async fn follow(&mut self, mut connection: Box<Connection>) -> Option<Failure> {
        let state = &self.state;
        let _ = state.first.set((connection.link.welcome.store, connection.link.welcome.epoch));
        state.role.send_replace(Role::Peer(Arc::clone(&connection.link)));
        tokio::select! {
            () = self.hand_overs.during(connection.run()) => {}
            () = state.closed() => {}
        }
        // Before the connection is dropped, so that the calls that are repeated find no dead link.
        state.role.send_replace(Role::Idle);
        None
    }

    /// Is the owner until the handle is closed, hands the file over, or the store fails. Returns that failure.
    ///
    /// # Errors
    /// The handle was closed, and closing the file has failed.
    async fn own(
        &mut self,
        backend: Arc<RedbBackend>,
        socket: Socket,
        listener: Option<UnixListener>,
    ) -> Result<Option<Failure>> {
        let (state, (leave, leaves)) = (Arc::clone(&self.state), watch::channel(false));
        let started = socket.file.try_clone().and_then(|file| {
            self.remember(Arc::new(file))?;
            server::start(Arc::clone(&backend), socket, listener, leaves)
        });
        let mut served = match started {
            Ok(served) => served,
            Err(error) => {
                let unclosed = backend.close().await.err();
                return Ok(Some(unclosed.as_ref().map_or(Failure::of(error), Failure::from)));
            }
        };
        // If the runtime drops this task, `leave` is dropped, which closes the file.
        state.owned.store(Some(Arc::clone(&backend)));
        let _ = state.first.set((backend.store().facts().store, backend.store().facts().epoch));
        state.role.send_replace(Role::Owner);
        let (request, closed) = tokio::select! {
            biased;
            () = state.closed() => (None, None),
            Some(request) = self.hand_overs.requests.recv() => (Some(request), None),
            closed = &mut served => (None, Some(closed)),
        };
        state.role.send_replace(Role::Idle);
        state.owned.store(None);
        leave.send_replace(true);
        let closed = match closed {
            Some(closed) => closed,
            None => served.await,
        };
        let failure = backend.store().failure();
        if failure.is_none() || request.is_some() {
            self.hand_overs.grant(request);
        }
        if state.gate.check().is_err() {
            closed.unwrap_or(Ok(()))?;
        }
        Ok(failure)
    }

    /// Keeps the file that this handle uses, so that it never takes another one over.
    fn remember(&mut self, file: Arc<File>) -> io::Result<()> {
        // The app may change its directory before a take-over.
        self.path = std::path::absolute(&self.path)?;
        (self.file, self.config.create) = (Some(file), false);
        Ok(())
    }

    /// Connects to the owner or opens the file, whichever succeeds first.
    async fn find(&mut self) -> Result<Found> {
        let (is_first, name) = (self.file.is_none(), self.path.display().to_string());
        let mut backoff = Backoff::between(Duration::from_millis(1), Duration::from_millis(40));
        let mut seen_socket = Instant::now();
        let (mut next_request, mut request) = (seen_socket + FIRST_REQUEST_DELAY, None);
        loop {
            self.state.gate.check()?;
            self.check_identity()?;
            let refusal = match self.connect().await {
                Ok(connection) => return Ok(Found::Owner(Box::new(connection))),
                Err(refusal) => refusal,
            };
            self.state.gate.check()?;
            if Instant::now() >= self.hand_overs.left_until {
                match self.open(request.is_some()).await {
                    Err(error) if error == ErrorKind::AlreadyOpen => {}
                    Ok(found) => return self.check_identity().map(|()| found),
                    Err(error) => return self.check_identity().and(Err(error)),
                }
                if Instant::now() >= next_request {
                    drop(request.take());
                    request = File::open(&self.path)
                        .and_then(|file| Address::of(&self.path, &file))
                        .ok()
                        .and_then(|at| at.request_hand_over());
                    next_request = Instant::now() + REQUEST_INTERVAL;
                }
                let why = match refusal.kind() {
                    io::ErrorKind::NotFound => UNSHARED_ADVICE.to_owned(),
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
            }
            self.hand_overs.during(backoff.pause()).await;
        }
    }

    /// Fails if the path no longer leads to the file that this handle has used.
    fn check_identity(&self) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        match (file.metadata(), self.path.metadata()) {
            (Ok(known), Ok(found)) if is_same(&known, &found) => Ok(()),
            // The file can still be in place, as in a directory that may not be read for a while.
            (_, Err(error)) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Err(Failure::of(redb::Error::Io(error)).at(&self.path.display().to_string()).error())
            }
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
            connection = self.hand_overs.during(Connection::open(stream, owner, &file)) => connection?,
            () = self.state.closed() => return Err(io::ErrorKind::Interrupted.into()),
        };
        self.remember(file)?;
        Ok(connection)
    }

    /// Opens the file if it is free. The socket exists before the store is read, so that peers know that they can wait.
    async fn open(&self, has_requested: bool) -> Result<Found> {
        let (bound, mut socket) = oneshot::channel();
        let (state, path) = (Arc::clone(&self.state), self.path.clone());
        // A handle that is open must not fail for want of a socket. It makes way for a process that can create one.
        let needs_socket = self.sharing == Sharing::On && self.file.is_none();
        let when_locked = move |file: &File| {
            state.role.send_replace(Role::Loading);
            let mut socket = Socket::new(&path, file).map_err(|error| Failure::of(redb::Error::Io(error)))?;
            let listener = match socket.bind() {
                Err(error) if needs_socket => return Err(cannot_share(&error)),
                // Otherwise the peers that cannot create a socket would pass the file among themselves.
                Err(_) if !has_requested && socket.has_request_within(2 * REQUEST_INTERVAL) => {
                    return Err(Failure::of(redb::Error::DatabaseAlreadyOpen));
                }
                listener => listener.ok(),
            };
            drop(bound.send((socket, listener)));
            Ok(())
        };
        let backend = RedbBackend::open_if_free(&self.path, self.config.clone(), when_locked).await?;
        let (socket, listener) =
            socket.try_recv().map_err(|_| Error::new(ErrorKind::Internal, "the file has no socket: report this"))?;
        Ok(Found::File(backend, socket, listener))
    }
}

/// Whether waiting cannot mend a failure. Others pass, such as a full disk or a lack of descriptors.
const fn is_final(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Closed | ErrorKind::StoreGone | ErrorKind::StoreNotFound | ErrorKind::Corrupt | ErrorKind::Internal
    )
}

/// Describes a failure without the advice to open the file again, which the handle does by itself.
fn cause_of_outage(failure: &Failure) -> String {
    let error = failure.error();
    match std::error::Error::source(&error) {
        Some(source) if error == ErrorKind::Unavailable => source.to_string(),
        _ => wire::as_outage(error).message().to_owned(),
    }
}

fn cannot_share(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::StorageFull {
        return Failure::new(
            ErrorKind::StorageFull,
            "the disk has no room for the socket of the file: make room on it",
        );
    }
    let message = format!(
        "`shared=true` needs a socket in the directory of the file: {error}. Make the directory writable, or use `shared=auto`"
    );
    Failure::new(ErrorKind::InvalidConfig, message)
}
