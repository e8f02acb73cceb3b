//! The error type of all calls.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use super::key_text::{escape, short};
use super::{Capabilities, DetailedError, Operation, Refusal, Remedy, Revision};

/// A `Result` whose error type defaults to kvdb's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type for kvdb operations.
///
/// Use [`Error::kind`] to find out what went wrong, and [`Error::retry`] to decide whether to try again. An error also
/// records the operation, key, backend and underlying cause where they are known. It never contains stored values or
/// secrets, and it is the size of a single pointer.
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
/// Most applications only need helpers such as [`Error::is_not_found`] and [`Error::is_transient`]:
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
    /// Whether an outage has ended a wait in a lock's queue.
    is_interruption: bool,
    message: Cow<'static, str>,
    refused: Option<Box<Refused>>,
    operation: Option<Operation>,
    key: Option<String>,
    backend: Option<&'static str>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

#[derive(Clone)]
struct Refused {
    refusal: Refusal,
    /// The message without its advice.
    reason: String,
}

/// Indicates whether a failed call can be retried. Returned by [`Error::retry`].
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
    /// The call will fail again unless something else changes first.
    Never,
    /// Nothing was written, so it is safe to retry the call.
    Safe,
    /// The write was sent but not confirmed, so it may or may not have been applied. Read the key before writing it
    /// again.
    Ambiguous,
}

/// The category of an [`Error`].
///
/// You can compare an error directly with a kind, as in `error == ErrorKind::NotFound`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key does not exist.
    NotFound,
    /// The key, or the user or cluster member that you tried to add, already exists.
    AlreadyExists,
    /// The key's revision does not match the expected revision. [`TxnReply::or_err`](crate::TxnReply::or_err) also
    /// returns this kind if any of a transaction's conditions failed.
    Modified,
    /// The key's value does not match the expected value.
    ValueMismatch,
    /// The call requires the given capability, which the store lacks.
    Unsupported(Capabilities),
    /// No backend with the requested name is linked into this program.
    UnknownBackend,
    /// No wrapper with the requested name is linked into this program.
    UnknownWrapper,
    /// A value could not be encoded or decoded.
    Serialization,
    /// An argument is invalid.
    InvalidArgument,
    /// An option or endpoint is invalid, or a server setting is unsuitable, such as the eviction policy on Redis.
    InvalidConfig,
    /// The store cannot grant the requested time to live (TTL).
    TtlNotSupported {
        /// The shortest TTL that the store supports.
        min: Duration,
        /// The longest TTL that the store supports, if there is a limit.
        max: Option<Duration>,
    },
    /// The lock guard belongs to another store or handle, the lock is already in use in an incompatible mode, or the
    /// lock's queue contains a record that kvdb cannot decode.
    InvalidLock,
    /// The lock was busy when you called `try_lock`, or the wait for the lock timed out or was cancelled. See
    /// [`Error::is_lock_busy`].
    LockTimeout {
        /// The current holder's id, if known.
        holder: Option<String>,
    },
    /// The lock that the guard or fence refers to is no longer held.
    LockLost,
    /// A lock has been held for longer than its `hold` limit. kvdb passes this error to the fatal callback, but does
    /// not release the lock.
    LockHoldTimeout,
    /// This `LockManager` or hmetcd handle is already holding or waiting for the lock. A lock that is merely busy
    /// causes `LockTimeout` instead.
    LockHeld,
    /// The store cannot be reached, for example because no server is listening or the connection was lost.
    Unavailable,
    /// The store's cluster has lost its quorum.
    NoQuorum,
    /// The watch was stopped.
    WatchStopped,
    /// The requested history has been discarded by compaction.
    Compacted {
        /// The oldest revision that can still be read.
        oldest: Revision,
    },
    /// The store has not reached the requested revision yet.
    FutureRevision {
        /// The current revision of the store.
        current: Revision,
    },
    /// The cluster has no member with the given name or id.
    MemberNotFound,
    /// The operation requires an empty directory, but the directory contains keys.
    NotEmpty,
    /// The store does not exist, and `create=false` forbids creating it.
    StoreNotFound,
    /// The store's file was moved, replaced or removed while it was open. kvdb no longer reads or writes the file.
    StoreGone,
    /// The stored data is corrupt, or another program wrote it.
    Corrupt,
    /// The store has run out of disk space, or has reached its quota or memory limit.
    StorageFull,
    /// Another handle or process has the file open.
    AlreadyOpen,
    /// A key, value, request or response exceeds a size limit.
    ///
    /// kvdb checks the store's [limits](crate::Limits) before sending a request, but the server can also reject it. If
    /// the response was too large, the store has already processed the request, so check [`Error::retry`].
    TooLarge {
        /// The limit that was exceeded. The error message gives the unit.
        limit: usize,
    },
    /// The store rejected the credentials.
    Unauthenticated,
    /// The user does not have permission to perform the operation.
    PermissionDenied,
    /// The lease does not exist or has expired.
    LeaseNotFound,
    /// Concurrent writers kept the call from completing, for example by changing the same keys until it timed out.
    Contention,
    /// The store did not respond in time, or the condition that you were waiting for was not met in time.
    Timeout,
    /// You tried to write to a snapshot, to a file that was opened with the `copy` option, or to a store that must be
    /// migrated first.
    ReadOnly,
    /// The handle or recipe has been closed, or the runtime that opened the store has shut down.
    Closed,
    /// There is a bug in kvdb, a callback failed, or the store returned an unexpected error. For example, PostgreSQL
    /// returns such an error if kvdb's schema is dropped while a connection is open.
    Internal,
    /// A portworx/kvdb error name that is more specific than the other kinds.
    ///
    /// No call returns this kind, so compare it with the [`Error`] itself rather than with [`Error::kind`].
    Detailed(DetailedError),
    /// The store may have lost writes, so it will not grant locks or claims until earlier holders have stopped.
    Recovering {
        /// The time remaining in the recovery delay.
        left: Duration,
    },
}

impl ErrorKind {
    /// Returns a short description of this kind, suitable for use as a metric label.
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
    /// Creates an error of the given kind.
    ///
    /// `message` should explain the problem and what to do next. It must not contain stored values or secrets.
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
            is_interruption: false,
            message: message.into(),
            refused: None,
            operation: None,
            key: None,
            backend: None,
            source: None,
        }))
    }

    /// Creates an `Unsupported` error that explains what the store cannot do and suggests an alternative, if any.
    #[must_use]
    pub fn unsupported(capability: Capabilities) -> Self {
        Self::new(ErrorKind::Unsupported(capability), capability.missing_message())
    }

    /// Creates an `InvalidArgument` error.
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

    /// Sets whether the failed call can be retried.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.0.retry = retry;
        self
    }

    /// Attaches a portworx/kvdb error name. The error then compares equal to both that name and its own kind.
    #[must_use]
    pub fn with_detail(mut self, detail: DetailedError) -> Self {
        self.0.detail = Some(detail);
        self
    }

    /// Notes that an outage has ended a wait in a lock's queue.
    pub(crate) fn interrupting(mut self) -> Self {
        self.0.is_interruption = true;
        self
    }

    pub(crate) fn is_interruption(&self) -> bool {
        self.0.is_interruption
    }

    pub(crate) fn detail(&self) -> Option<DetailedError> {
        self.0.detail
    }

    /// Sets the operation, unless it is already set.
    #[must_use]
    pub fn with_operation(mut self, operation: Operation) -> Self {
        self.0.operation.get_or_insert(operation);
        self
    }

    /// Sets the key, unless it is already set.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<String>) -> Self {
        self.0.key.get_or_insert_with(|| key.into());
        self
    }

    /// Sets the backend name, unless it is already set.
    #[must_use]
    pub fn with_backend(mut self, backend: &'static str) -> Self {
        self.0.backend.get_or_insert(backend);
        self
    }

    /// Sets the underlying cause of this error. Use it for details that most users do not need.
    ///
    /// Errors are often printed with their whole chain of causes, so the message must not repeat the source's text. If
    /// every user needs to see the cause, such as "Connection refused", include it in the message instead.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// Returns the category of this error.
    #[must_use]
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// Returns `true` if the kind is [`ErrorKind::NotFound`].
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.0.kind == ErrorKind::NotFound
    }

    /// Returns `true` if a condition failed because another writer had created or changed the key. This covers the
    /// kinds `AlreadyExists`, `Modified` and `ValueMismatch`.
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

    /// Returns `true` if a lock or semaphore permit could not be acquired in time ([`ErrorKind::LockTimeout`]).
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

    /// Returns `true` if the failure is temporary, so the same call may succeed later.
    ///
    /// This covers the kinds `Unavailable`, `NoQuorum`, `Timeout`, `Contention` and `Recovering`. You can always retry
    /// a read after a transient error, but only retry a write if [`Error::retry`] returns [`Retry::Safe`].
    ///
    /// An `Unavailable` error is not transient if it is marked [`Retry::Never`]. For example, after a disk failure you
    /// have to reopen a file store.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        Remedy::of(self) == Remedy::Wait
    }

    /// Returns whether the failed call can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// Returns the operation that failed.
    #[must_use]
    pub fn operation(&self) -> Option<Operation> {
        self.0.operation
    }

    /// Returns the key that the error relates to, if any. The key is relative to the handle's domain.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.0.key.as_deref()
    }

    /// Returns the name of the backend.
    #[must_use]
    pub fn backend(&self) -> Option<&'static str> {
        self.0.backend
    }

    /// Returns the message that explains the problem and what to do next. Unlike the `Display` output, it is not
    /// prefixed with the operation, key, backend and kind.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns why an import, a restore or a mirror has refused to continue, if the caller can lift that refusal.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        self.0.refused.as_ref().map(|refused| &refused.refusal)
    }

    /// Like [`Error::message`], but without the advice on how to lift a [refusal](Error::refusal).
    #[must_use]
    pub fn reason(&self) -> &str {
        self.0.refused.as_ref().map_or(self.message(), |refused| &refused.reason)
    }

    /// Adds a hint to an `Unauthenticated` error if the password in `file` begins or ends with whitespace, which is
    /// invisible in an editor.
    ///
    /// The file is read again, because backends use its latest contents. Anything but a regular file, such as a pipe, is skipped.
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
    #[doc(hidden)]
    pub fn with_advice(mut self, advice: &str) -> Self {
        self.0.message = format!("{}; {advice}", self.0.message).into();
        self
    }

    /// Marks the error as a refusal. `advice` names the methods that lift it.
    #[doc(hidden)]
    pub fn refused(mut self, refusal: Refusal, advice: &str) -> Self {
        self.0.refused = Some(Box::new(Refused { refusal, reason: self.0.message.to_string() }));
        self.with_advice(advice)
    }

    /// Copies the error so that several callers can receive it. The source cannot be cloned, so its text is added to the message.
    #[doc(hidden)]
    pub fn duplicate(&self) -> Self {
        let inner = &self.0;
        Self(Box::new(Inner {
            kind: inner.kind.clone(),
            detail: inner.detail,
            retry: inner.retry,
            is_interruption: inner.is_interruption,
            message: match &inner.source {
                Some(source) => format!("{} ({source})", inner.message).into(),
                None => inner.message.clone(),
            },
            refused: inner.refused.clone(),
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

/// Formats the error as `put config/a on redb: key not found: message`. Long keys are truncated, but [`Error::key`]
/// returns the full key.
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
