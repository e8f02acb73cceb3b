//! Each handle's background task, which either connects to the file's owner or becomes the owner.

use std::fs::File;
use std::io;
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
use super::{hand_over_request, server, wire};
use crate::config::Sharing;
use crate::error::{Failure, failed_at};
use crate::{RedbBackend, RedbConfig};

/// How long an open waits if another process holds the file but has no socket. An owner creates its socket right after
/// taking the lock. If the socket is lost, the owner replaces it or hands over in a fraction of this time.
const UNSHARED: Duration = Duration::from_secs(2);

/// If a handle finds no socket, it requests a hand-over after this delay, and repeats the request every `REQUEST_INTERVAL`.
const FIRST_REQUEST_DELAY: Duration = Duration::from_millis(100);
const REQUEST_INTERVAL: Duration = Duration::from_millis(700);

/// How long a handle waits after a hand-over before it may retake the file. This gives a process that is about to stop
/// enough time to do so.
const LEFT_FOR: Duration = Duration::from_secs(1);

const UNSHARED_ADVICE: &str = "does not share it: close it first, or open it there with `shared=true`. If it has that option, \
                               one of the two processes has to be able to write the file's directory";

#[derive(Clone)]
pub(super) enum Role {
    /// The owner is gone, or a take-over failed. The handle waits for a call before taking over, because that loads all
    /// keys.
    Idle,
    /// The handle is looking for the owner. A call that times out in this state returns the failure.
    Seeking(Failure),
    /// The handle holds the file's lock and is loading the store.
    Loading,
    Peer(Arc<Link>),
    /// [`Routing::owned`] is set.
    Owner,
    /// The handle cannot continue, because it is closed or the file is gone or corrupt.
    Ended(Failure),
}

/// Decides where the handle's calls go. The handle shares this with its task.
pub(super) struct Routing {
    pub(super) role: watch::Sender<Role>,
    /// Notified when a call is waiting for an owner.
    pub(super) wanted: Notify,
    pub(super) owned: ArcSwapOption<RedbBackend>,
    /// Hand-over requests. Each is acknowledged once the handle no longer holds the file.
    pub(super) hand_overs: mpsc::UnboundedSender<oneshot::Sender<()>>,
    /// The store's id and epoch, as reported by the first owner.
    pub(super) first: OnceLock<(u128, u128)>,
    pub(super) gate: Gate,
}

impl Routing {
    async fn closed(&self) {
        drop(self.gate.subscribe().wait_for(|closed| *closed).await);
    }
}

/// The background task's state.
pub(super) struct Seeker {
    pub(super) routing: Arc<Routing>,
    pub(super) path: PathBuf,
    pub(super) config: RedbConfig,
    /// The file that the handle has used. A peer sends it as proof of access. Keeping it open also prevents inode reuse.
    pub(super) file: Option<Arc<File>>,
    pub(super) hand_overs: HandOvers,
}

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

    /// Runs `work` while granting every hand-over request immediately. The handle must not hold the file during `work`.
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
    File(RedbBackend, Socket),
}

impl Drop for Seeker {
    fn drop(&mut self) {
        // This also runs if the runtime drops the task.
        self.routing.role.send_if_modified(|role| {
            let is_open = !matches!(role, Role::Ended(_));
            if is_open {
                *role = Role::Ended(Failure::of_error(&Gate::closed_error()));
            }
            is_open
        });
    }
}

impl Seeker {
    /// Runs until the handle is closed. Returns the result of closing the file.
    pub(super) async fn run(mut self) -> Result<()> {
        let routing = Arc::clone(&self.routing);
        let mut backoff = Backoff::between(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            let is_first = routing.first.get().is_none();
            let failure = match self.find().await {
                Ok(Found::Owner(connection)) => self.follow(connection).await,
                Ok(Found::File(backend, socket)) => self.own(Arc::new(backend), socket).await?,
                Err(error) => Some(Failure::of_error(&error)),
            };
            if let Some(failure) = failure {
                let is_open = !is_first || routing.first.get().is_some();
                if !is_open || is_final(failure.kind()) {
                    routing.role.send_replace(Role::Ended(failure));
                    return Ok(());
                }
                // The failure is transient, so the next call tries again.
                let message = format!("the file cannot be taken over: {}", cause_of_outage(&failure));
                routing.role.send_replace(Role::Seeking(Failure::new(ErrorKind::Unavailable, message)));
                self.hand_overs.during(backoff.pause_until_closed(&mut routing.gate.subscribe())).await;
                routing.role.send_replace(Role::Idle);
            }
            tokio::select! {
                biased;
                () = routing.closed() => return Ok(()),
                () = self.hand_overs.during(routing.wanted.notified()) => {}
            }
        }
    }

    /// Acts as a peer until the owner is gone or the handle is closed.
    async fn follow(&mut self, mut connection: Box<Connection>) -> Option<Failure> {
        let routing = &self.routing;
        let _ = routing.first.set((connection.link.welcome.store, connection.link.welcome.epoch));
        routing.role.send_replace(Role::Peer(Arc::clone(&connection.link)));
        tokio::select! {
            () = self.hand_overs.during(connection.run()) => {}
            () = routing.closed() => {}
        }
        // Change the role before dropping the connection, so that retried calls do not find the dead link.
        routing.role.send_replace(Role::Idle);
        None
    }

    /// Acts as the owner until the handle is closed, the file is handed over, or the store fails. Returns the store's
    /// failure, if any.
    ///
    /// # Errors
    /// Fails if the handle was closed and closing the file failed.
    async fn own(&mut self, backend: Arc<RedbBackend>, socket: Socket) -> Result<Option<Failure>> {
        let routing = Arc::clone(&self.routing);
        let (leave, leaves) = oneshot::channel();
        let started = socket.file.try_clone().and_then(|file| {
            self.remember(Arc::new(file))?;
            server::start(Arc::clone(&backend), socket, leaves)
        });
        let mut served = match started {
            Ok(served) => served,
            Err(error) => {
                let unclosed = backend.close().await.err();
                return Ok(Some(unclosed.as_ref().map_or(Failure::from(error), Failure::of_error)));
            }
        };
        // If the runtime drops this task, `leave` is dropped, which closes the file.
        routing.owned.store(Some(Arc::clone(&backend)));
        let _ = routing.first.set((backend.store.facts.store, backend.store.facts.epoch));
        routing.role.send_replace(Role::Owner);
        let (request, closed) = tokio::select! {
            biased;
            () = routing.closed() => (None, None),
            Some(request) = self.hand_overs.requests.recv() => (Some(request), None),
            closed = &mut served => (None, Some(closed)),
        };
        routing.role.send_replace(Role::Idle);
        routing.owned.store(None);
        drop(leave);
        let closed = match closed {
            Some(closed) => closed,
            None => served.await,
        };
        let failure = backend.store.failure();
        if failure.is_none() || request.is_some() {
            self.hand_overs.grant(request);
        }
        if routing.gate.check().is_err() {
            closed.unwrap_or(Ok(()))?;
        }
        Ok(failure)
    }

    /// Remembers the file, so that this handle never takes over a different one.
    fn remember(&mut self, file: Arc<File>) -> io::Result<()> {
        // The app may change its working directory before a take-over.
        self.path = std::path::absolute(&self.path)?;
        (self.file, self.config.create) = (Some(file), false);
        Ok(())
    }

    /// Connects to the owner or opens the file, whichever succeeds first.
    async fn find(&mut self) -> Result<Found> {
        let (is_first, name) = (self.file.is_none(), self.path.display().to_string());
        let mut backoff = Backoff::between(Duration::from_millis(1), Duration::from_millis(40));
        let mut seen_socket = Instant::now();
        let mut next_request = seen_socket + FIRST_REQUEST_DELAY;
        let mut request = None;
        loop {
            self.routing.gate.check()?;
            self.check_identity()?;
            let refusal = match self.connect().await {
                Ok(connection) => return Ok(Found::Owner(Box::new(connection))),
                Err(refusal) => refusal,
            };
            self.routing.gate.check()?;
            if Instant::now() >= self.hand_overs.left_until {
                match self.open(request.is_some()).await {
                    Err(error) if error == ErrorKind::AlreadyOpen => {}
                    Ok(found) => return self.check_identity().map(|()| found),
                    Err(error) => return self.check_identity().and(Err(error)),
                }
                if Instant::now() >= next_request {
                    drop(request.take());
                    let address = File::open(&self.path).and_then(|file| Address::of(&self.path, &file));
                    request = address.ok().and_then(|address| hand_over_request::create(address.request_path()));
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
                self.routing.role.send_replace(Role::Seeking(Failure::new(kind, message)));
            }
            self.hand_overs.during(backoff.pause()).await;
        }
    }

    /// Fails if the path no longer leads to the file that this handle has used.
    fn check_identity(&self) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        match (file.metadata(), self.path.metadata()) {
            (Ok(known), Ok(found)) if is_same(&known, &found) => Ok(()),
            // The file may still be in place, for example if its directory is temporarily unreadable.
            (_, Err(error)) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Err(failed_at(&self.path, error))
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
        self.routing.role.send_replace(Role::Seeking(silent(&owner).at(self.path.display())));
        let limits = self.config.history_limits();
        let connection = tokio::select! {
            connection = self.hand_overs.during(Connection::open(stream, owner, &file, limits)) => connection?,
            () = self.routing.closed() => return Err(io::ErrorKind::Interrupted.into()),
        };
        self.remember(file)?;
        Ok(connection)
    }

    /// Opens the file if it is unlocked. The socket is created before the store is loaded, so that peers know to wait.
    async fn open(&self, has_requested: bool) -> Result<Found> {
        let (bound, mut socket) = oneshot::channel();
        let (routing, path) = (Arc::clone(&self.routing), self.path.clone());
        // `shared=true` requires a socket only on the first open, because a handle that is already open must not fail for
        // lack of one. It hands over to a process that can create the socket instead.
        let needs_socket = self.config.shared == Sharing::On && self.file.is_none();
        let when_locked = move |file: &File| {
            routing.role.send_replace(Role::Loading);
            let mut socket = Socket::new(&path, file)?;
            socket.first_listener = match socket.bind() {
                Err(error) if needs_socket => return Err(cannot_share(&error)),
                // Yield to the requester. Otherwise peers that cannot create a socket would pass the file among themselves.
                Err(_) if !has_requested && socket.has_request_within(2 * REQUEST_INTERVAL) => {
                    return Err(Failure::from(redb::Error::DatabaseAlreadyOpen));
                }
                listener => listener.ok(),
            };
            drop(bound.send(socket));
            Ok(())
        };
        let backend = RedbBackend::open_if_free(&self.path, self.config.clone(), when_locked).await?;
        let socket =
            socket.try_recv().map_err(|_| Error::new(ErrorKind::Internal, "the file has no socket: report this"))?;
        Ok(Found::File(backend, socket))
    }
}

/// Returns whether a failure is unrecoverable. Others, such as a full disk or running out of descriptors, are transient.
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
