//! A password or token that can change while a handle is open.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use kvdb_core::{Result, Secret};

use crate::locked;

/// A secret, with the file that has its next value. Clones share the value.
#[derive(Clone, Debug)]
pub struct Credential {
    secret: Arc<Mutex<Secret>>,
    file: Option<PathBuf>,
    /// Whether a user can have been created with the verbatim text of the file. A token is issued by the server.
    is_password: bool,
}

impl Credential {
    /// Takes a password, and the file from which it was read.
    #[must_use]
    pub fn new(secret: Secret, file: Option<PathBuf>) -> Self {
        // The program may change its directory later. Links are not resolved: a mounted secret is renewed through one.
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

    /// Returns the passwords that the file stands for: one, or two if it has a byte order mark or a last line of blanks.
    ///
    /// Released versions of kvdb took those as part of the password, so users and ACLs with that password exist.
    #[must_use]
    pub fn spellings(&self) -> Vec<Secret> {
        let current = self.current();
        self.ambiguous().filter(|both| both.contains(&current)).map_or_else(|| vec![current], Vec::from)
    }

    /// Returns the password of the file and its verbatim text, if they differ. A pipe is not read again.
    fn ambiguous(&self) -> Option<[Secret; 2]> {
        let file = self.file.as_ref().filter(|file| self.is_password && file.is_file())?;
        // This refuses a file that is too large.
        Secret::from_file(file).ok()?;
        let text = fs::read_to_string(file).ok()?;
        let (read, verbatim) = (Secret::from_reader(text.as_bytes()).ok()?, text.trim_end_matches(['\r', '\n']));
        (read.reveal() != verbatim).then(|| [read, Secret::new(verbatim)])
    }

    /// Reads the file again after the server has refused a secret. Returns whether there is another one to try.
    ///
    /// A missing or empty file changes nothing: it may be in the middle of its replacement. The two
    /// [spellings](Credential::spellings) of a password take turns, so repeat a login once, not until this returns `false`.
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
