//! The user, and the rotation of their password.
//!
//! With SASL, the identity is the name alone, so znodes stay with their user when the password changes.
//!
//! The `digest` scheme never rejects a login. A different password is just a different identity, which a znode's ACL may deny. A
//! session can have several identities, so it keeps the old ones and can still access the znodes that it created.

use std::path::PathBuf;
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Call, Credential, invalid};
use parking_lot::Mutex;
use sha1::{Digest, Sha1};
use sha2::{Sha256, Sha384, Sha512};
use sha3::Sha3_256;

use crate::config::AuthScheme;
use crate::connection::wire::{Multi, Session, Write};
use crate::error::{Cause, explain};
use crate::znode::layout::RESERVED;
use crate::znode::{Acl, Mode, path};

/// Turns a name and password into the text that an ACL has.
type Hash = fn(&str) -> String;

/// The supported values of the servers' `digestAlg`, beginning with its default.
const HASHES: [Hash; 5] = [hash::<Sha1>, hash::<Sha256>, hash::<Sha3_256>, hash::<Sha384>, hash::<Sha512>];

fn hash<D: Digest>(credentials: &str) -> String {
    STANDARD.encode(D::digest(credentials))
}

pub(crate) struct Login {
    name: String,
    scheme: AuthScheme,
    password: Credential,
    /// The `digest` credentials with every password so far, oldest first. It is empty with SASL.
    identities: Mutex<Vec<Secret>>,
    /// The servers' hash, once a trial has shown it.
    hash: OnceLock<Hash>,
}

impl Login {
    pub(crate) fn new(name: &str, scheme: AuthScheme, password: &Secret, file: Option<PathBuf>) -> Self {
        let password = Credential::new(password.clone(), file);
        let login =
            Self { name: name.to_owned(), scheme, password, identities: Mutex::default(), hash: OnceLock::new() };
        login.add_identity();
        login
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) const fn scheme(&self) -> AuthScheme {
        self.scheme
    }

    pub(crate) fn password(&self) -> Secret {
        self.password.current()
    }

    /// Returns the entry that gives this user all permissions. It names the user, because the scheme `auth` would also admit anyone
    /// with the same certificate. Call [`Login::learn_hash`] before you give it to a znode that outlasts the session.
    pub(crate) fn acl(&self) -> Acl {
        self.acl_with(self.hash.get().copied().unwrap_or(hash::<Sha1>))
    }

    /// Finds out how the servers hash this login, before the znode `new` is created. They accept an ACL with any hash, but nobody
    /// could use its znode. The trials leave nothing behind.
    pub(crate) async fn learn_hash(&self, client: &Session, new: &str) -> Result<()> {
        if self.scheme == AuthScheme::Sasl || self.hash.get().is_some() {
            return Ok(());
        }
        'directories: for directory in path::ancestors(new) {
            for hash in HASHES {
                match grants_cdrw(client, directory, &[self.acl_with(hash)]).await {
                    Ok(true) => {
                        self.hash.get_or_init(|| hash);
                        return Ok(());
                    }
                    Ok(false) => {}
                    Err(Cause::NoNode) => continue 'directories,
                    // The servers will refuse `new` for the same reason.
                    Err(Cause::NoAuth | Cause::NoChildrenForEphemerals) => return Ok(()),
                    Err(cause) => return Err(explain(Call::Read, cause)),
                }
            }
            break;
        }
        Err(invalid(
            "the servers' `digestAlg` is unsupported: use SHA1, SHA-256, SHA-384, SHA-512 or SHA3-256, or log in with SASL",
        ))
    }

    fn acl_with(&self, hash: Hash) -> Acl {
        let (scheme, id) = match self.scheme {
            AuthScheme::Sasl => ("sasl", self.name.clone()),
            AuthScheme::Digest => ("digest", format!("{}:{}", self.name, hash(self.credentials().reveal()))),
        };
        Acl { permissions: Acl::ALL, scheme: scheme.to_owned(), id }
    }

    pub(crate) fn identities(&self) -> usize {
        self.identities.lock().len()
    }

    pub(crate) fn credentials_after(&self, known: usize) -> Vec<Secret> {
        self.identities.lock().get(known..).unwrap_or_default().to_vec()
    }

    /// Returns whether `error` is a rejected SASL login, and the password file no longer has the password `old`.
    pub(crate) fn has_replaced(&self, old: &Secret, error: &Error) -> bool {
        self.scheme == AuthScheme::Sasl && *error == ErrorKind::Unauthenticated && self.password.reload(old)
    }

    /// Rereads the password file after a denial, and adds an identity if the `digest` password has changed.
    pub(crate) fn reload_identity(&self) {
        if self.scheme == AuthScheme::Digest && self.password.reload(&self.password()) {
            self.add_identity();
        }
    }

    fn credentials(&self) -> Secret {
        Secret::new(format!("{}:{}", self.name, self.password().reveal()))
    }

    fn add_identity(&self) {
        let credentials = self.credentials();
        let mut identities = self.identities.lock();
        if self.scheme == AuthScheme::Digest && !identities.contains(&credentials) {
            identities.push(credentials);
        }
    }
}

/// Tries an ACL below `directory`, in a multi that always fails. Only the server knows what identifies this client.
///
/// # Errors
/// Returns why the client cannot create a znode there.
pub(crate) async fn grants_cdrw(client: &Session, directory: &str, acl: &[Acl]) -> Result<bool, Cause> {
    let trial = &path::child(directory, &format!("{RESERVED}-acl=="));
    let child = &path::child(trial, RESERVED);
    let create = |path| Write::Create { path, value: b"", acl, mode: Mode::Persistent };
    let steps = [
        create(trial),
        create(child),
        Write::Delete { path: child, version: None },
        Write::Set { path: trial, value: b"", version: None },
        Write::Check { path: trial, version: Some(i32::MAX) },
    ];
    match client.multi(steps).await? {
        Multi::Refused { cause: Cause::BadVersion, .. } => Ok(true),
        Multi::Refused { index: 1.., cause: Cause::NoAuth } => Ok(false),
        Multi::Refused { cause, .. } => Err(cause),
        Multi::Applied { .. } => Err(Cause::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_named_as_zookeeper_names_it() {
        let acl = |scheme| Login::new("user", scheme, &Secret::new("pw"), None).acl();
        // Computed with ZooKeeper's own DigestAuthenticationProvider.
        assert_eq!(acl(AuthScheme::Digest).id, "user:2Om+GBbT2q/tS6pdvACZbbm7/1A=");
        assert_eq!(acl(AuthScheme::Sasl), Acl { permissions: Acl::ALL, scheme: "sasl".into(), id: "user".into() });
    }
}
