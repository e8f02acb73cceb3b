//! The ACL of the nodes that this library creates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::Secret;
use sha1::{Digest, Sha1};
use zookeeper::{Acl, AuthId, Permission};

pub(crate) const SCHEME: &str = "digest";

pub(crate) fn credentials(name: &str, password: &Secret) -> Vec<u8> {
    format!("{name}:{}", password.reveal()).into_bytes()
}

/// Returns an ACL that gives the user all permissions and others none. Without a user, the ACL is open to everyone.
///
/// The ACL names the user by digest, because the `auth` scheme would also admit anyone with the same certificate.
pub(crate) fn of(user: Option<(&str, &Secret)>) -> Vec<Acl> {
    let who = match user {
        Some((name, password)) => AuthId::new(SCHEME, &identity(name, password)),
        None => AuthId::anyone(),
    };
    vec![Acl::new(Permission::ALL, who)]
}

/// Returns the identity as ZooKeeper stores it: the name, followed by a digest of the name and password.
fn identity(name: &str, password: &Secret) -> String {
    let hash = Sha1::digest(credentials(name, password));
    format!("{name}:{}", STANDARD.encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_named_as_zookeeper_names_it() {
        // Computed with ZooKeeper's own DigestAuthenticationProvider.
        assert_eq!(identity("user", &Secret::new("pw")), "user:2Om+GBbT2q/tS6pdvACZbbm7/1A=");
        let acl = of(Some(("user", &Secret::new("pw"))));
        assert_eq!(
            acl.iter().map(|acl| (acl.scheme(), acl.permission())).collect::<Vec<_>>(),
            [("digest", Permission::ALL)]
        );
        assert_eq!(of(None).iter().map(Acl::id).collect::<Vec<_>>(), ["anyone"]);
    }
}
