//! A password or token that can change while a handle is open.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use kvdb_core::{Result, Secret};

use crate::locked;

/// A secret that can be reloaded from a file. Clones share the value.
#[derive(Clone, Debug)]
pub struct Credential {
    secret: Arc<Mutex<Secret>>,
    file: Option<PathBuf>,
    /// Whether this is a password, which may have been set from the file's verbatim text. Tokens are issued by the server.
    is_password: bool,
}

impl Credential {
    /// Creates a credential from a password and the file it was read from, if any.
    #[must_use]
    pub fn new(secret: Secret, file: Option<PathBuf>) -> Self {
        // The working directory may change later. Symlinks are not resolved, because mounted secrets are rotated
        // through them.
        let file = file.map(|file| std::path::absolute(&file).unwrap_or(file));
        Self { secret: Arc::new(Mutex::new(secret)), file, is_password: true }
    }

    /// Reads a token from a file.
    ///
    /// # Errors
    /// `InvalidConfig` if the file cannot be read.
    pub fn from_file(file: impl Into<PathBuf>) -> Result<Self> {
        let file = file.into();
        Ok(Self { is_password: false, ..Self::new(Secret::from_file(&file)?, Some(file)) })
    }

    /// Returns the secret to send.
    #[must_use]
    pub fn current(&self) -> Secret {
        locked(&self.secret).clone()
    }

    /// Returns the passwords that the file may represent. There are two if the file has a byte order mark or its last
    /// line is only whitespace, and otherwise one.
    ///
    /// Some kvdb releases treat those characters as part of the password, so existing users and ACLs may include them.
    #[must_use]
    pub fn spellings(&self) -> Vec<Secret> {
        let current = self.current();
        self.ambiguous().filter(|both| both.contains(&current)).map_or_else(|| vec![current], Vec::from)
    }

    /// Returns the parsed password and the file's verbatim text, if they differ. A pipe is not read again.
    fn ambiguous(&self) -> Option<[Secret; 2]> {
        let file = self.file.as_ref().filter(|file| self.is_password && file.is_file())?;
        // Check the size limit first, because `read_to_string` has none.
        Secret::from_file(file).ok()?;
        let text = fs::read_to_string(file).ok()?;
        let (read, verbatim) = (Secret::from_reader(text.as_bytes()).ok()?, text.trim_end_matches(['\r', '\n']));
        (read.reveal() != verbatim).then(|| [read, Secret::new(verbatim)])
    }

    /// Reads the file again after the server has rejected a secret. Returns whether there is a different secret to try.
    ///
    /// A missing or empty file is ignored, because it may be in the middle of being replaced. This method alternates
    /// between a password's two [spellings](Credential::spellings), so retry a login only once instead of looping until
    /// it returns `false`.
    pub fn reload(&self, refused: &Secret) -> bool {
        let mut secret = locked(&self.secret);
        if *secret == *refused
            && let Some(Ok(read)) = self.file.as_ref().map(Secret::from_file)
            && !read.reveal().is_empty()
        {
            *secret = match self.ambiguous() {
                Some([tried, verbatim]) if tried == *refused => verbatim,
                _ => read,
            };
        }
        *secret != *refused
    }
}
