//! The error type of all calls.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use super::key_text::{escape, short};
use super::{Capabilities, DetailedError, Operation, Revision};

/// The result of every call that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed: the kind of failure, whether a retry may help, the operation, the key, the store and the cause.
///
/// It contains no value and no secret. It is as large as one pointer.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("job", "1").await?;
/// let error = kv.create("job", "2").await.unwrap_err();
/// assert_eq!((error.kind(), error.retry()), (&ErrorKind::AlreadyExists, Retry::Never));
/// assert_eq!((error.key(), error.backend()), (Some("job"), Some("mem")));
/// assert_eq!(error.operation(), Some(kvdb::Operation::Create));
/// # Ok(()) }
/// ```
///
/// Most apps ask only what to do next:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// match kv.delete("job").await {
///     Err(error) if error.is_not_found() => println!("somebody else has deleted it"),
///     Err(error) if error.is_transient() => println!("try again later: {}", error.message()),
///     deleted => println!("deleted {}", deleted?.key),
/// }
/// # Ok(()) }
/// ```
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    detail: Option<DetailedError>,
    retry: Retry,
    message: Cow<'static, str>,
    operation: Option<Operation>,
    key: Option<String>,
    backend: Option<&'static str>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// Whether the same call may be repeated.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// match kv.put("a", "1").await {
///     Err(error) if error.retry() == Retry::Safe => println!("nothing was written: call it again"),
///     Err(error) if error.retry() == Retry::Ambiguous => println!("read `a` before you write it again"),
///     written => println!("written at revision {}", written?.modified_index),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Retry {
    /// The same call fails again unless something else changes first.
    Never,
    /// Nothing was written. The same call may be repeated.
    Safe,
    /// The write was sent, but no reply came: it may have been applied or not. Read before writing again.
    Ambiguous,
}

/// The kind of a failure. An [`Error`] can be compared with it: `error == ErrorKind::NotFound`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key does not exist.
    NotFound,
    /// The key exists already.
    AlreadyExists,
    /// The key was written after the given revision.
    Modified,
    /// The key has another value than the given one.
    ValueMismatch,
    /// The store lacks this capability.
    Unsupported(Capabilities),
    /// This program contains no backend with this name.
    UnknownBackend,
    /// This program contains no wrapper with this name.
    UnknownWrapper,
    /// A value could not be encoded or decoded.
    Serialization,
    /// An argument of the call is wrong.
    InvalidArgument,
    /// An option or endpoint is wrong, or the server's settings are unsuitable, such as an eviction policy on Redis.
    InvalidConfig,
    /// The store does not grant this TTL.
    TtlNotSupported {
        /// The shortest TTL that it grants.
        min: Duration,
        /// The longest TTL that it grants, if there is a limit.
        max: Option<Duration>,
    },
    /// The guard belongs to another store or handle, or others use this lock in another mode.
    InvalidLock,
    /// The lock is busy: somebody else held it at a `try_lock`, or until the wait was over. See [`Error::is_lock_busy`].
    LockTimeout {
        /// The id of the holder.
        holder: Option<String>,
    },
    /// This guard no longer holds the lock.
    LockLost,
    /// The lock was held longer than allowed.
    LockHoldTimeout,
    /// The same `LockManager`, or the same handle of hmetcd, holds the lock or waits for it. A busy lock is `LockTimeout`.
    LockHeld,
    /// The store cannot be reached: no server listens there, or the connection broke.
    Unavailable,
    /// The store's cluster has lost its quorum.
    NoQuorum,
    /// The watch was stopped.
    WatchStopped,
    /// The history that the call needs was compacted.
    Compacted {
        /// The oldest revision that can still be read.
        oldest: Revision,
    },
    /// The store has not reached this revision yet.
    FutureRevision {
        /// The current revision of the store.
        current: Revision,
    },
    /// The cluster has no member with this name or id.
    MemberNotFound,
    /// The directory contains keys.
    NotEmpty,
    /// The store does not exist, and `create=false` forbids creating it.
    StoreNotFound,
    /// The file of the store was moved, replaced or removed while it was open. It is not read or written any more.
    StoreGone,
    /// The stored data is corrupt, or another program wrote it.
    Corrupt,
    /// The disk is full.
    StorageFull,
    /// Another handle or process has the file open.
    AlreadyOpen,
    /// Something is larger than the store takes. Nothing was sent.
    TooLarge {
        /// The limit, in the unit that the message names.
        limit: usize,
    },
    /// The store does not accept the credentials.
    Unauthenticated,
    /// The user may not do this.
    PermissionDenied,
    /// The lease does not exist or has expired.
    LeaseNotFound,
    /// Others kept writing the same keys until the timeout.
    Contention,
    /// The store did not reply in time, or the awaited condition was not met in time.
    Timeout,
    /// A snapshot cannot be written.
    ReadOnly,
    /// The handle was closed.
    Closed,
    /// A bug in this library, or a failure inside a callback.
    Internal,
    /// An error name of portworx/kvdb that is narrower than a kind. Compare the [`Error`] itself with it: no call fails
    /// with this kind.
    Detailed(DetailedError),
    /// The store may have lost writes, and grants no lock or claim until earlier holders have stopped.
    Recovering {
        /// How much longer that lasts.
        left: Duration,
    },
}

impl ErrorKind {
    /// Returns the kind in plain words, for example as the label of a metric.
    ///
    /// ```
    /// assert_eq!(kvdb::ErrorKind::NotFound.describe(), "key not found");
    /// ```
    #[must_use]
    pub const fn describe(&self) -> &'static str {
        match self {
            Self::NotFound => "key not found",
            Self::AlreadyExists => "key already exists",
            Self::Modified => "key was modified",
            Self::ValueMismatch => "value mismatch",
            Self::Unsupported(_) => "not supported by this store",
            Self::UnknownBackend => "unknown backend",
            Self::UnknownWrapper => "unknown wrapper",
            Self::Serialization => "cannot encode or decode the value",
            Self::InvalidArgument => "invalid argument",
            Self::InvalidConfig => "invalid configuration",
            Self::TtlNotSupported { .. } => "TTL not supported",
            Self::InvalidLock => "invalid lock",
            Self::LockTimeout { .. } => "lock not acquired in time",
            Self::LockLost => "lock lost",
            Self::LockHoldTimeout => "lock held too long",
            Self::LockHeld => "lock already held",
            Self::Unavailable => "store unavailable",
            Self::NoQuorum => "store has no quorum",
            Self::WatchStopped => "watch stopped",
            Self::Compacted { .. } => "history compacted",
            Self::FutureRevision { .. } => "revision is in the future",
            Self::MemberNotFound => "member not found",
            Self::NotEmpty => "directory not empty",
            Self::StoreNotFound => "store not found",
            Self::StoreGone => "store is gone",
            Self::Corrupt => "stored data is corrupt",
            Self::StorageFull => "storage full",
            Self::AlreadyOpen => "already open",
            Self::TooLarge { .. } => "too large",
            Self::Unauthenticated => "not authenticated",
            Self::PermissionDenied => "permission denied",
            Self::LeaseNotFound => "lease not found",
            Self::Contention => "too much contention",
            Self::Timeout => "timed out",
            Self::ReadOnly => "read only",
            Self::Closed => "handle is closed",
            Self::Internal => "internal error",
            Self::Detailed(_) => "error of portworx/kvdb",
            Self::Recovering { .. } => "store is in its recovery delay",
        }
    }
}

impl Error {
    /// Makes an error. `message` explains the problem and the next step, without values or secrets.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Self {
        let retry = match kind {
            ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Contention | ErrorKind::Recovering { .. } => {
                Retry::Safe
            }
            _ => Retry::Never,
        };
        Self(Box::new(Inner {
            kind,
            detail: None,
            retry,
            message: message.into(),
            operation: None,
            key: None,
            backend: None,
            source: None,
        }))
    }

    /// Makes an `Unsupported` error that explains what the store cannot do, and what to do instead.
    #[must_use]
    pub fn unsupported(capability: Capabilities) -> Self {
        Self::new(ErrorKind::Unsupported(capability), capability.missing_message())
    }

    /// Makes an `InvalidArgument` error.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let paid = kv.run_transaction(async |tx| {
    ///     let balance: u64 = tx.get_value("balance").await?.unwrap_or_default();
    ///     let left = balance.checked_sub(5).ok_or_else(|| Error::invalid("the balance is too low"))?;
    ///     tx.put_value("balance", &left)
    /// });
    /// assert_eq!(paid.await.unwrap_err(), ErrorKind::InvalidArgument); // nothing was written
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn invalid(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::InvalidArgument, message)
    }

    /// Sets whether the call may be repeated.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.0.retry = retry;
        self
    }

    /// Sets the error name of portworx/kvdb that this error equals, beside its kind.
    #[must_use]
    pub fn with_detail(mut self, detail: DetailedError) -> Self {
        self.0.detail = Some(detail);
        self
    }

    pub(crate) fn detail(&self) -> Option<DetailedError> {
        self.0.detail
    }

    /// Sets the operation, unless there is one already.
    #[must_use]
    pub fn with_operation(mut self, operation: Operation) -> Self {
        self.0.operation.get_or_insert(operation);
        self
    }

    /// Sets the key, unless there is one already.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<String>) -> Self {
        self.0.key.get_or_insert_with(|| key.into());
        self
    }

    /// Sets the backend, unless there is one already.
    #[must_use]
    pub fn with_backend(mut self, backend: &'static str) -> Self {
        self.0.backend.get_or_insert(backend);
        self
    }

    /// Sets the error that caused this one, with the details that few people need.
    ///
    /// People print an error with all its causes, so the message must not contain the text of the source. If everybody needs
    /// the cause, such as "Connection refused", put its text into the message and set no source.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// Returns what went wrong.
    #[must_use]
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// Returns whether the key does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.0.kind == ErrorKind::NotFound
    }

    /// Returns whether a condition did not hold, because somebody else had created or changed the key.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let job = kv.put("job", "free").await?;
    /// kv.put("job", "taken").await?;
    /// assert!(kv.put("job", "mine").if_unchanged(&job).await.is_err_and(|error| error.is_conflict()));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self.0.kind, ErrorKind::AlreadyExists | ErrorKind::Modified | ErrorKind::ValueMismatch)
    }

    /// Returns whether a lock or permit was not free in time: the kind is `LockTimeout`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let lock = kv.lock("job").await?;
    /// assert!(kv.try_lock("job").await.is_err_and(|error| error.is_lock_busy()));
    /// # assert!(!kv.delete("job").await.unwrap_err().is_lock_busy()); lock.release().await }
    /// ```
    #[must_use]
    pub fn is_lock_busy(&self) -> bool {
        matches!(self.0.kind, ErrorKind::LockTimeout { .. })
    }

    /// Returns whether the call may succeed later without any change: the store was unreachable, had no quorum, was too
    /// slow or in its recovery delay. Reads may then be repeated. Repeat a write only if [`Error::retry`] is `Safe`.
    ///
    /// A file whose disk has failed is `Unavailable`, too, but that is not transient: the file has to be opened again.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.0.kind {
            ErrorKind::Unavailable => self.0.retry != Retry::Never,
            ErrorKind::NoQuorum | ErrorKind::Timeout | ErrorKind::Contention | ErrorKind::Recovering { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the same call may be repeated.
    #[must_use]
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// Returns the operation that failed.
    #[must_use]
    pub fn operation(&self) -> Option<Operation> {
        self.0.operation
    }

    /// Returns the key of the call, relative to the domain.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.0.key.as_deref()
    }

    /// Returns the name of the backend.
    #[must_use]
    pub fn backend(&self) -> Option<&'static str> {
        self.0.backend
    }

    /// Returns the explanation and the next step, without the operation, key and store that `Display` adds.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }
}

impl Error {
    /// Adds to a refused login that the password in its file has a blank at one end, which an editor does not show.
    /// Reads the file now, because backends use its newest password. A pipe is not read again.
    pub(crate) fn with_password_hint(mut self, file: Option<&std::path::Path>) -> Self {
        let file = file.filter(|file| self.0.kind == ErrorKind::Unauthenticated && file.is_file());
        let Some(Ok(password)) = file.map(crate::Secret::from_file) else { return self };
        let password = password.reveal();
        for (end, char) in [("begins", password.chars().next()), ("ends", password.chars().next_back())] {
            let blank = if char == Some(' ') { "a space" } else { "white space" };
            let hint = format!("; the password in `password_file` {end} with {blank}, which counts as part of it");
            if char.is_some_and(char::is_whitespace) && !self.0.message.contains(&hint) {
                self.0.message.to_mut().push_str(&hint);
            }
        }
        self
    }

    /// Appends the next step to the message.
    pub(crate) fn with_advice(mut self, advice: &str) -> Self {
        self.0.message = format!("{}; {advice}", self.0.message).into();
        self
    }

    /// Copies the error for several readers of one failure. The source becomes part of the message.
    pub(crate) fn duplicate(&self) -> Self {
        let inner = &self.0;
        Self(Box::new(Inner {
            kind: inner.kind.clone(),
            detail: inner.detail,
            retry: inner.retry,
            message: match &inner.source {
                Some(source) => format!("{} ({source})", inner.message).into(),
                None => inner.message.clone(),
            },
            operation: inner.operation,
            key: inner.key.clone(),
            backend: inner.backend,
            source: None,
        }))
    }
}

fn shown(key: &str) -> String {
    escape(&short(key)).into_owned()
}

/// Writes `put config/a on redb: key not found: message`. A long key is cut; [`Error::key`] returns all of it.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = &self.0;
        let about = [
            inner.operation.map(|operation| operation.as_str().to_owned()),
            inner.key.as_deref().map(shown),
            inner.backend.map(|backend| format!("on {backend}")),
        ];
        let about: Vec<String> = about.into_iter().flatten().collect();
        if !about.is_empty() {
            write!(f, "{}: ", about.join(" "))?;
        }
        f.write_str(inner.kind.describe())?;
        if !inner.message.is_empty() {
            write!(f, ": {}", inner.message)?;
        }
        if inner.retry == Retry::Ambiguous {
            f.write_str(" (the write may or may not have been applied: read before writing again)")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = &self.0;
        f.debug_struct("Error")
            .field("kind", &inner.kind)
            .field("retry", &inner.retry)
            .field("operation", &inner.operation)
            .field("key", &inner.key.as_deref().map(shown))
            .field("backend", &inner.backend)
            .field("message", &inner.message)
            .field("source", &inner.source)
            .finish()
    }
}

/// `error == ErrorKind::NotFound` is short for `*error.kind() == ErrorKind::NotFound`.
impl PartialEq<ErrorKind> for Error {
    fn eq(&self, kind: &ErrorKind) -> bool {
        match kind {
            ErrorKind::Detailed(name) => self == name,
            _ => self.kind() == kind,
        }
    }
}

/// Allows `error.kind() == ErrorKind::NotFound`.
impl PartialEq<ErrorKind> for &ErrorKind {
    fn eq(&self, kind: &ErrorKind) -> bool {
        **self == *kind
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_pointer_wide() {
        assert_eq!(size_of::<Error>(), size_of::<usize>());
    }

    #[test]
    fn the_text_names_operation_key_backend_and_next_step() {
        let error = Error::new(ErrorKind::NotFound, "create it first")
            .with_operation(Operation::Update)
            .with_key("a/b")
            .with_backend("redb");
        assert_eq!(error.to_string(), "update a/b on redb: key not found: create it first");
        let error = Error::new(ErrorKind::UnknownBackend, "link it").with_operation(Operation::Connect);
        assert_eq!(error.to_string(), "connect: unknown backend: link it");
    }

    #[test]
    fn a_long_key_does_not_hide_the_message() {
        let key = "ü".repeat(40_000);
        let error = Error::new(ErrorKind::TooLarge { limit: 65_536 }, "shorten it").with_key(key.as_str());
        let text = error.to_string();
        assert!(text.len() < 200 && text.contains("80000 bytes") && text.ends_with("too large: shorten it"), "{text}");
        assert!(format!("{error:?}").len() < 300, "{error:?}");
        assert_eq!(error.key(), Some(key.as_str()));
    }
}
