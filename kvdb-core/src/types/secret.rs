use std::fmt;
use std::path::Path;

use crate::{Error, ErrorKind, Result};

/// A text that is never shown by `Debug`, logs or errors.
///
/// ```
/// let password = kvdb::Secret::new("hunter2");
/// assert_eq!(format!("{password:?}"), "Secret(..)");
/// assert_eq!(password.reveal(), "hunter2");
/// ```
#[derive(Clone, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Reads a password or token from a file. Line breaks at its end are ignored.
    ///
    /// # Errors
    /// `InvalidConfig` if the file cannot be read.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self> {
        let text = std::fs::read_to_string(&path).map_err(|error| {
            let path = path.as_ref().to_string_lossy();
            let message = format!("cannot read the token or password file `{}`: {error}", path.escape_debug());
            Error::new(ErrorKind::InvalidConfig, message)
        })?;
        Ok(Self::new(text.trim_end_matches(['\r', '\n'])))
    }

    /// Returns the text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
