//! Options that all networked stores share.

use std::borrow::Cow;
use std::path::Path;
use std::time::Duration;

use kvdb_core::options::duration;
use kvdb_core::portworx::DetailedError;
use kvdb_core::{Error, ErrorKind, Options, Result, Secret};

/// Returns the error for an invalid option or endpoint.
pub fn invalid(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::InvalidConfig, message)
}

/// Treats an empty option as one that is not set.
pub(crate) fn set(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

/// Returns the `username` and `password` options, if they are set.
///
/// # Errors
/// Returns `InvalidConfig` if only one of them is set.
pub fn user<'a>(username: Option<&'a str>, password: Option<&'a Secret>) -> Result<Option<(&'a str, &'a Secret)>> {
    match (set(username), password) {
        (None, None) => Ok(None),
        (Some(name), Some(password)) if !password.reveal().is_empty() => Ok(Some((name, password))),
        (Some(_), _) => Err(invalid(
            "`username` needs a password: set `password`, `password_file` or the environment variable KVDB_PASSWORD",
        )
        .with_detail(DetailedError::NoPassword)),
        (None, Some(_)) => Err(invalid("`password` needs a user: set `username`, or remove it")),
    }
}

/// Returns the `password` option, or else the password in the file that the `password_file` option names.
///
/// # Errors
/// Returns `InvalidConfig` if both are set, or if the file cannot be read.
pub fn password(password: Option<&Secret>, file: Option<&Path>) -> Result<Option<Secret>> {
    match (password, file) {
        (Some(_), Some(_)) => Err(invalid("set `password` or `password_file`, not both")),
        (None, Some(file)) => Secret::from_file(file).map(Some),
        (password, None) => Ok(password.cloned()),
    }
}

/// The engine's default for the `timeout` option.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the `timeout` option. A backend needs it only to connect and to read the server's version, because the
/// engine applies it to all other calls.
///
/// # Errors
/// `InvalidConfig` if it is not a duration.
pub fn timeout(options: &Options, default: Duration) -> Result<Duration> {
    options.get("timeout").map_or(Ok(default), |text| {
        duration::parse(text).map_err(|source| {
            invalid("option `timeout`: write a duration such as 500ms, 10s or 2m").with_source(source)
        })
    })
}

/// Checks the `recovery_delay` option of a store that can lose writes.
///
/// # Errors
/// Returns `InvalidConfig` if it is shorter than 100 ms, but not zero.
pub fn check_recovery_delay(delay: Duration) -> Result<()> {
    if !delay.is_zero() && delay < Duration::from_millis(100) {
        return Err(invalid("no holder can renew its lock within this `recovery_delay`: use 100ms or more, or 0s"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_a_name_and_a_password() {
        let (secret, empty) = (Secret::new("hunter2"), Secret::default());
        assert_eq!(user(Some("me"), Some(&secret)).unwrap(), Some(("me", &secret)));
        assert_eq!(user(None, None).unwrap(), None);
        assert_eq!(user(Some(""), None).unwrap(), None);
        for (name, password, expected) in [
            (Some("me"), None, "KVDB_PASSWORD"),
            (Some("me"), Some(&empty), "KVDB_PASSWORD"),
            (None, Some(&secret), "`username`"),
        ] {
            let error = user(name, password).unwrap_err();
            assert!(error.to_string().contains(expected) && !format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn the_timeout_is_a_duration() {
        let second = Duration::from_secs(1);
        assert_eq!(timeout(&Options::new(), second).unwrap(), second);
        assert_eq!(timeout(&Options::new().set("timeout", "2s"), second).unwrap(), 2 * second);
        assert!(timeout(&Options::new().set("timeout", "soon"), second).is_err());
    }
}
