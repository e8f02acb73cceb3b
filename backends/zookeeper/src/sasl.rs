//! SASL authentication with DIGEST-MD5. Kerberos is unsupported because it would need a system library.
//!
//! The identity is the name alone, so znodes stay with their user when the password changes.

use std::path::PathBuf;

use kvdb_core::{Result, Secret};
use kvdb_net::{Credential, invalid};
use zookeeper::{Acl, AuthId, Client, Connector, Error as Cause, Permission, SaslOptions};

const SCHEME: &str = "sasl";

pub(crate) struct Sasl {
    name: String,
    password: Credential,
}

impl Sasl {
    /// # Errors
    /// Returns `InvalidConfig` if the name needs escaping, which `zookeeper-client` does not do.
    pub(crate) fn new(name: &str, password: &Secret, file: Option<PathBuf>) -> Result<Self> {
        if name.contains(['"', '\\']) {
            return Err(invalid("with `auth_scheme=sasl`, `username` must not have a quote or a backslash"));
        }
        Ok(Self { name: name.to_owned(), password: Credential::new(password.clone(), file) })
    }

    pub(crate) fn acl(&self) -> Vec<Acl> {
        vec![Acl::new(Permission::ALL, AuthId::new(SCHEME, &self.name))]
    }

    /// Opens a session. If the password is rejected and the password file has changed, retries once.
    pub(crate) async fn connect(&self, connector: Connector, cluster: &str) -> Result<Client, Cause> {
        let password = self.password.current();
        match self.connect_with(connector.clone(), cluster, &password).await {
            Err(Cause::AuthFailed) if self.password.reload(&password) => {
                self.connect_with(connector, cluster, &self.password.current()).await
            }
            client => client,
        }
    }

    async fn connect_with(&self, connector: Connector, cluster: &str, password: &Secret) -> Result<Client, Cause> {
        let options = SaslOptions::digest_md5(self.name.clone(), password.reveal().to_owned());
        let client = connector.with_sasl(options).connect(cluster).await?;
        // A server without SASL, or with `allowSaslFailedClients`, leaves the session unauthenticated. Such a session would
        // create znodes that it cannot read.
        match client.list_auth_users().await {
            Ok(users) if users.iter().any(|user| user.scheme() == SCHEME) => Ok(client),
            Ok(_) => Err(Cause::AuthFailed),
            // ZooKeeper 3.6 does not have this request.
            Err(Cause::Unimplemented) => Ok(client),
            Err(cause) => Err(cause),
        }
    }
}
