//! Why a command failed: its message, its JSON and its exit code.

use std::error::Error as _;
use std::io;

use kvdb::{Capabilities, Error, ErrorKind, Operation, Refusal, Retry};
use serde_json::{Value, json};

use crate::{advice, key};

/// The library's advice for Rust programs, each with its counterpart for the CLI.
const ADVICE: &[[&str; 2]] = &[
    [
        "attach the key to a lease instead: `kv.put(..).lease(&lease)`",
        "`kvdb temp` keeps a key for as long as a command runs",
    ],
    ["use put or update", "`kvdb put` without --create overwrites it"],
    ["update; create it,", "update; create it with a plain `kvdb put`,"],
    ["`delete_tree` or ", ""],
    [", or watch with on_gap(Resync)", ""],
];

/// Why a command ended without success.
#[derive(Debug)]
pub enum Failure {
    /// A call on the store failed.
    Store(Error),
    /// A local file, terminal or process operation failed. Holds the attempted action and the cause.
    Io(String, io::Error),
    /// The program that the user wants to run could not be started: its name, and the cause.
    CannotRun(String, io::Error),
    /// The command refused to continue.
    Refused {
        /// The kind in JSON.
        kind: &'static str,
        /// The refused action, and what to do instead.
        message: String,
    },
    /// The arguments are invalid.
    Usage(String),
    /// Exit with this code and print nothing: either it is a child's exit code, or the reason was already printed.
    Exit(u8),
}

impl Failure {
    /// Returns the failure for a command that `signal` terminated, with the exit code that shells use for that signal.
    pub(crate) fn signal(signal: i32) -> Self {
        Self::Exit(u8::try_from(signal).map_or(1, |signal| 128_u8.saturating_add(signal)))
    }

    /// Returns the same error with `hint` appended to its message.
    pub(crate) fn with_hint(error: &Error, hint: &str) -> Self {
        Self::with_message(error, format!("{}; {hint}", error.message()))
    }

    /// The same error with another message.
    pub(crate) fn with_message(error: &Error, message: String) -> Self {
        let mut copy = Error::new(error.kind().clone(), message).with_retry(error.retry());
        if let Some(operation) = error.operation() {
            copy = copy.with_operation(operation);
        }
        if let Some(key) = error.key() {
            copy = copy.with_key(key);
        }
        if let Some(backend) = error.backend() {
            copy = copy.with_backend(backend);
        }
        Self::Store(copy)
    }

    /// The exit code; `kvdb --help` lists them.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Store(error) => match error.kind() {
                ErrorKind::InvalidArgument
                | ErrorKind::InvalidConfig
                | ErrorKind::UnknownBackend
                | ErrorKind::StoreNotFound
                | ErrorKind::TtlNotSupported { .. } => 2,
                ErrorKind::NotFound | ErrorKind::LeaseNotFound => 3,
                ErrorKind::AlreadyExists | ErrorKind::Modified | ErrorKind::ValueMismatch => 4,
                ErrorKind::Timeout
                | ErrorKind::LockTimeout { .. }
                | ErrorKind::Contention
                | ErrorKind::Recovering { .. } => 5,
                _ => 1,
            },
            // The exit code that a shell reports for a program killed by SIGPIPE.
            Self::Io(..) if self.is_broken_pipe() => 128 + 13,
            Self::Io(..) | Self::Refused { .. } => 1,
            Self::CannotRun(_, error) if error.kind() == io::ErrorKind::NotFound => 127,
            Self::CannotRun(..) => 126,
            Self::Usage(_) => 2,
            Self::Exit(code) => *code,
        }
    }

    /// Whether the reader of our output has gone, as in `kvdb ls | head`.
    fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Io(_, error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// The message with all causes; `None` if there is nothing to report.
    pub(crate) fn message(&self) -> Option<String> {
        match self {
            Self::Store(error) => {
                let mut text = headline(error);
                for [library, cli] in ADVICE.iter().filter(|[library, _]| error.message().contains(library)) {
                    text = text.replace(library, cli);
                }
                let mut cause = error.source();
                while let Some(error) = cause {
                    let shown = error.to_string();
                    cause = error.source();
                    // Some messages already quote their cause, or the cause of their cause.
                    let quoted = |words: String| !words.is_empty() && text.contains(&words);
                    if !text.contains(&shown) && !cause.is_some_and(|deeper| quoted(deeper.to_string())) {
                        text = format!("{text}: {shown}");
                    }
                }
                Some(text)
            }
            Self::Io(..) if self.is_broken_pipe() => None,
            Self::Io(action, error) => Some(format!("{action}: {error}")),
            Self::CannotRun(program, error) if error.kind() == io::ErrorKind::NotFound => {
                Some(format!("`{program}` was not found"))
            }
            Self::CannotRun(program, error) => Some(format!("cannot run `{program}`: {error}")),
            Self::Refused { message, .. } => Some(message.clone()),
            Self::Usage(text) if text.ends_with(" --help`") => Some(text.clone()),
            Self::Usage(text) => Some(format!("{text}; `kvdb help` shows how")),
            Self::Exit(_) => None,
        }
    }

    /// The failure as JSON.
    pub(crate) fn json(&self) -> Value {
        let message = self.message().unwrap_or_default();
        match self {
            Self::Store(error) => {
                // The kind's name without its fields.
                let kind = format!("{:?}", error.kind());
                let kind = kind.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
                error_json(kind, &message, error.key(), error.retry())
            }
            Self::Io(..) => error_json("Io", &message, None, Retry::Never),
            Self::CannotRun(..) => error_json("CannotRun", &message, None, Retry::Never),
            Self::Refused { kind, .. } => error_json(kind, &message, None, Retry::Never),
            Self::Usage(_) => error_json("Usage", &message, None, Retry::Never),
            Self::Exit(_) => error_json("Exit", &message, None, Retry::Never),
        }
    }
}

/// Returns an error's text without its causes. If no key operation failed, `NotFound` and `Modified` only select the
/// exit code. Their descriptions, such as "key not found", are omitted, as they would contradict a job or lock message.
pub(crate) fn headline(error: &Error) -> String {
    let is_about_state =
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Modified) && error.operation().is_none();
    match error.key() {
        Some(key) if is_about_state && !error.message().is_empty() => {
            format!("{}: {}", key::short(key), error.message())
        }
        _ => error.to_string(),
    }
}

/// An error as every command prints it with `--json`.
pub(crate) fn error_json(kind: &str, message: &str, key: Option<&str>, retry: Retry) -> Value {
    let retry = format!("{retry:?}").to_lowercase();
    json!({ "kind": kind, "message": message, "key": key.map(key::shown), "retry": retry })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if let Some(advice) = error.refusal().and_then(advice::for_refusal) {
            let message = format!("{}; {advice}", error.reason());
            return match error.refusal() {
                // The description of this kind, "directory not empty", would contradict the message.
                Some(Refusal::InUse | Refusal::LeasedKeys(_) | Refusal::IrreversibleLeases(_)) => {
                    Self::Refused { kind: "NotEmpty", message }
                }
                _ => Self::with_message(&error, message),
            };
        }
        // The library names the missing capability. A user needs to know which store to use instead.
        let message = match (error.kind(), error.backend()) {
            // A connect error is caused by an option, not by the command.
            _ if error.operation() == Some(Operation::Connect) => return Self::Store(error),
            (ErrorKind::Unsupported(Capabilities::MEMBERS), Some("mem" | "redb")) => {
                "this command needs a cluster; name one with --store, such as etcd://HOST:2379"
            }
            (ErrorKind::Unsupported(Capabilities::USERS), _) => {
                "this command only manages the users of etcd; name it with --store etcd://HOST:2379"
            }
            (ErrorKind::Unsupported(Capabilities::BACKUP), _) => {
                "only a store in a file can be copied; `kvdb snapshot` writes the keys of any store to a file"
            }
            (ErrorKind::Unsupported(Capabilities::WATCH_RESUME), _) => "this store keeps no history",
            (ErrorKind::Unsupported(Capabilities::COMPACT), _) => "this store keeps no history, or trims it by itself",
            _ => return Self::Store(error),
        };
        Self::Refused { kind: "Unsupported", message: message.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_failure_has_its_exit_code() {
        for (kind, code) in [
            (ErrorKind::Unavailable, 1),
            (ErrorKind::AlreadyOpen, 1),
            (ErrorKind::InvalidArgument, 2),
            (ErrorKind::UnknownBackend, 2),
            (ErrorKind::StoreNotFound, 2),
            (ErrorKind::NotFound, 3),
            (ErrorKind::LeaseNotFound, 3),
            (ErrorKind::AlreadyExists, 4),
            (ErrorKind::Modified, 4),
            (ErrorKind::ValueMismatch, 4),
            (ErrorKind::Timeout, 5),
            (ErrorKind::LockTimeout { holder: None }, 5),
        ] {
            assert_eq!(Failure::from(Error::new(kind.clone(), "")).exit_code(), code, "{kind:?}");
        }
        assert_eq!(Failure::Usage(String::new()).exit_code(), 2);
        assert_eq!(Failure::signal(15).exit_code(), 143);
    }

    #[derive(Debug)]
    struct Cause(&'static str, Option<Box<Self>>);

    impl std::fmt::Display for Cause {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl std::error::Error for Cause {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            self.1.as_deref().map(|cause| cause as _)
        }
    }

    #[test]
    fn a_message_has_each_cause_once_and_leaves_out_wrappers() {
        let message =
            |source| Failure::from(Error::new(ErrorKind::Unavailable, "no: refused").with_source(source)).message();
        let refused = || Some(Box::new(Cause("refused", None)));
        assert!(message(Cause("code 14, source Refused", refused())).unwrap().ends_with("no: refused"));
        assert!(
            message(Cause("while dialing", Some(Box::new(Cause("no route", None)))))
                .unwrap()
                .ends_with("no: refused: while dialing: no route")
        );
    }
}
