//! The retry class of a failed call.

use std::borrow::Cow;
use std::error::Error as StdError;

use kvdb_core::{Error, ErrorKind, Retry};

/// What kind of call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// A call that changes nothing, or is safe to repeat.
    Read,
    /// A call that writes.
    Write,
}

/// What a failed call did to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The store rejected the call without applying it, and would reject it again.
    Refused,
    /// The call was not applied, and a retry may succeed.
    NotDone,
    /// The outcome is unknown, because the call was sent but no reply arrived.
    Unknown,
    /// The outcome is unknown, because the reply cannot be parsed or doesn't tell. A retry would get the same reply.
    Unreadable,
}

impl Effect {
    /// Returns the retry class of a call that failed this way. Only a write can be ambiguous.
    #[must_use]
    pub const fn retry(self, call: Call) -> Retry {
        match (self, call) {
            (Self::Refused, _) | (Self::Unreadable, Call::Read) => Retry::Never,
            (Self::NotDone, _) | (Self::Unknown, Call::Read) => Retry::Safe,
            (Self::Unknown | Self::Unreadable, Call::Write) => Retry::Ambiguous,
        }
    }
}

/// What one error of a store or of its client means. It is a row of a backend's error table, or the error of its transport.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{message}")]
pub struct Failure {
    /// The kind of the error.
    pub kind: ErrorKind,
    /// What the call did.
    pub effect: Effect,
    /// The message for the user, with the next step.
    pub message: Cow<'static, str>,
}

impl Failure {
    /// Describes a failure.
    pub fn new(kind: ErrorKind, effect: Effect, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, effect, message: message.into() }
    }

    /// Returns the error of a call that failed this way.
    #[must_use]
    pub fn error(self, call: Call) -> Error {
        Error::new(self.kind, self.message).with_retry(self.effect.retry(call))
    }
}

/// A transport can return a failure through the store's client library. Only the caller knows whether the call was a write.
impl StdError for Failure {}

/// Returns the message of the innermost source of `error`, such as `Connection refused (os error 111)`.
///
/// If you include this text in another error's message, do not also set that error's source, or the text appears twice.
#[must_use]
pub fn root_cause(error: &(dyn StdError + 'static)) -> String {
    std::iter::successors(Some(error), |&error| error.source()).last().map(ToString::to_string).unwrap_or_default()
}
