//! A password or token that can change while a handle is open.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use kvdb_core::{Result, Secret};

/// A secret, with the file that has its next value. Clones share the value.
#[derive(Clone, Debug)]
pub struct Credential {
    secret: Arc<Mutex<Secret>>,
    file: Option<PathBuf>,
}

impl Credential {
    /// Takes a secret, and the file from which it was read.
    #[must_use]
    pub fn new(secret: Secret, file: Option<PathBuf>) -> Self {
        // The program may change its directory later. Links are not resolved: a mounted secret is renewed through one.
        let file = file.map(|file| std::path::absolute(&file).unwrap_or(file));
        Self { secret: Arc::new(Mutex::new(secret)), file }
    }

    /// Reads the secret from a file.
    ///
    /// # Errors
    /// `InvalidConfig` if the file cannot be read.
    pub fn from_file(file: impl Into<PathBuf>) -> Result<Self> {
        let file = file.into();
        Ok(Self::new(Secret::from_file(&file)?, Some(file)))
    }

    /// Returns the secret to send.
    #[must_use]
    pub fn current(&self) -> Secret {
        self.secret.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the file again after the server has refused a secret. Returns whether there is another one to try.
    ///
    /// A missing or empty file changes nothing: it may be in the middle of its replacement.
    pub fn reload(&self, refused: &Secret) -> bool {
        let mut secret = self.secret.lock().unwrap_or_else(PoisonError::into_inner);
        if *secret == *refused
            && let Some(Ok(read)) = self.file.as_ref().map(Secret::from_file)
            && !read.reveal().is_empty()
        {
            *secret = read;
        }
        *secret != *refused
    }
}
