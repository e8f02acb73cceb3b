//! The actions and errors of the Go package, with its names.
#![allow(non_upper_case_globals, reason = "these are the names of the Go package")]

use kvdb::{Capabilities, Error, ErrorKind};

/// The kind of an event. The numbers and the displayed names are those of the Go package: a set is an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
#[repr(i32)]
pub enum Action {
    /// The watch failed. It is the last event (-1).
    Error = -1,
    /// A key was read. No watch delivers it (0).
    Get = 0,
    /// A key was written. Watches deliver [`Action::Update`] instead (1).
    #[display("update")]
    Set = 1,
    /// A key was written, whether it existed or not (2).
    Update = 2,
    /// A key was deleted, or its time to live was over (3).
    Delete = 3,
    /// All watched keys, when the watch begins (4).
    Init = 4,
}

impl Action {
    /// Returns the number in the Go package.
    #[must_use]
    pub const fn number(self) -> i32 {
        self as i32
    }
}

/// The watch failed. It is the last event.
pub const ERROR: Action = Action::Error;
/// A key was read. No watch delivers it.
pub const GET: Action = Action::Get;
/// A key was written. Watches deliver [`UPDATE`] instead.
pub const SET: Action = Action::Set;
/// A key was written, whether it existed or not.
pub const UPDATE: Action = Action::Update;
/// A key was deleted, or its time to live was over.
pub const DELETE: Action = Action::Delete;
/// All watched keys, when the watch begins.
pub const INIT: Action = Action::Init;

/// An error name of the Go package. It can be compared with an [`Error`]. The variants are the constants `Err..`.
///
/// ```
/// use kvdb::{Error, ErrorKind};
/// use kvdb_compat::libkv::{ErrKeyExists, ErrKeyNotFound};
///
/// let error = Error::new(ErrorKind::NotFound, "");
/// assert!(error == ErrKeyNotFound && error != ErrKeyExists);
/// assert_eq!(*Error::from(ErrKeyExists).kind(), ErrorKind::AlreadyExists);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorName {
    /// There is no store with this name: `UnknownBackend`.
    BackendNotSupported,
    /// The store cannot do this: `Unsupported`.
    CallNotSupported,
    /// The store cannot be reached: `Unavailable`, `NoQuorum`, `Timeout` or `Closed`.
    NotReachable,
    /// The lock could not be taken: `LockTimeout`, `LockHeld` or `LockLost`.
    CannotLock,
    /// The key was changed meanwhile: `Modified` or `ValueMismatch`.
    KeyModified,
    /// The key does not exist: `NotFound`.
    KeyNotFound,
    /// The condition of an atomic call is missing: `InvalidArgument`.
    PreviousNotSpecified,
    /// The key exists already: `AlreadyExists`.
    KeyExists,
}

/// There is no store with this name.
pub const ErrBackendNotSupported: ErrorName = ErrorName::BackendNotSupported;
/// The store cannot do this.
pub const ErrCallNotSupported: ErrorName = ErrorName::CallNotSupported;
/// The store cannot be reached.
pub const ErrNotReachable: ErrorName = ErrorName::NotReachable;
/// The lock could not be taken.
pub const ErrCannotLock: ErrorName = ErrorName::CannotLock;
/// The key was changed meanwhile.
pub const ErrKeyModified: ErrorName = ErrorName::KeyModified;
/// The key does not exist.
pub const ErrKeyNotFound: ErrorName = ErrorName::KeyNotFound;
/// The condition of an atomic call is missing.
pub const ErrPreviousNotSpecified: ErrorName = ErrorName::PreviousNotSpecified;
/// The key exists already.
pub const ErrKeyExists: ErrorName = ErrorName::KeyExists;

impl ErrorName {
    /// Returns whether an error of this kind has this name.
    #[must_use]
    pub const fn is(self, kind: &ErrorKind) -> bool {
        match self {
            Self::BackendNotSupported => matches!(kind, ErrorKind::UnknownBackend),
            Self::CallNotSupported => matches!(kind, ErrorKind::Unsupported(_)),
            Self::NotReachable => {
                matches!(kind, ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Timeout | ErrorKind::Closed)
            }
            Self::CannotLock => {
                matches!(kind, ErrorKind::LockTimeout { .. } | ErrorKind::LockHeld | ErrorKind::LockLost)
            }
            Self::KeyModified => matches!(kind, ErrorKind::Modified | ErrorKind::ValueMismatch),
            Self::KeyNotFound => matches!(kind, ErrorKind::NotFound),
            Self::PreviousNotSpecified => matches!(kind, ErrorKind::InvalidArgument),
            Self::KeyExists => matches!(kind, ErrorKind::AlreadyExists),
        }
    }

    /// Returns the kind of an error that is made from this name.
    const fn kind(self) -> ErrorKind {
        match self {
            Self::BackendNotSupported => ErrorKind::UnknownBackend,
            Self::CallNotSupported => ErrorKind::Unsupported(Capabilities::empty()),
            Self::NotReachable => ErrorKind::Unavailable,
            Self::CannotLock => ErrorKind::LockTimeout { holder: None },
            Self::KeyModified => ErrorKind::Modified,
            Self::KeyNotFound => ErrorKind::NotFound,
            Self::PreviousNotSpecified => ErrorKind::InvalidArgument,
            Self::KeyExists => ErrorKind::AlreadyExists,
        }
    }
}

impl PartialEq<ErrorName> for Error {
    fn eq(&self, name: &ErrorName) -> bool {
        name.is(self.kind())
    }
}

/// For your own stores: they can return the error names of the Go package.
impl From<ErrorName> for Error {
    fn from(name: ErrorName) -> Self {
        Self::new(name.kind(), "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_equals_its_own_name_only() {
        let all = [
            ErrBackendNotSupported,
            ErrCallNotSupported,
            ErrNotReachable,
            ErrCannotLock,
            ErrKeyModified,
            ErrKeyNotFound,
            ErrPreviousNotSpecified,
            ErrKeyExists,
        ];
        for made in all {
            let error = Error::from(made);
            for name in all {
                assert_eq!(error == name, made == name, "{made:?} and {name:?}");
            }
        }
    }
}
