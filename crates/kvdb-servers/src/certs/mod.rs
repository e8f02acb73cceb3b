//! Certificates for servers and clients of tests.

#[cfg(feature = "tls")]
mod issue;

use crate::janitor;
use std::io;
use std::path::PathBuf;
use tempfile::TempDir;

/// A set of test certificates: a CA, a valid and an expired certificate each for a server and a client, and an
/// unrelated CA with its own client. They use P-256, PKCS#8 and X.509 v3 with extended key usage. The PEM files are
/// deleted when this value is dropped.
#[derive(Debug)]
pub struct Certs {
    dir: TempDir,
}

/// The files of a certificate and its key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertFiles {
    /// The certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Certs {
    /// Generates all certificates. `client_name` is the clients' common name, which etcd uses as the user name when
    /// authentication is enabled.
    ///
    /// # Errors
    /// If the files cannot be written, or without the feature `tls`.
    pub fn new(client_name: &str) -> io::Result<Self> {
        let certs = Self { dir: janitor::directory("kvdb-certs-")? };
        certs.issue(client_name)?;
        Ok(certs)
    }

    /// Returns the certificate of the CA that signs the server and client certificates.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.path("ca.crt")
    }

    /// Returns the certificate of an unrelated CA, which signed only [`foreign_client`](Self::foreign_client).
    #[must_use]
    pub fn foreign_ca(&self) -> PathBuf {
        self.path("foreign-ca.crt")
    }

    /// Returns the server certificate, which is valid for localhost, 127.0.0.1, ::1 and server.dc1.consul.
    #[must_use]
    pub fn server_files(&self) -> CertFiles {
        self.files("server")
    }

    /// Returns an expired certificate for the same server.
    #[must_use]
    pub fn expired_server(&self) -> CertFiles {
        self.files("expired-server")
    }

    /// Returns the client certificate.
    #[must_use]
    pub fn client_files(&self) -> CertFiles {
        self.files("client")
    }

    /// Returns an expired certificate for the same client.
    #[must_use]
    pub fn expired_client(&self) -> CertFiles {
        self.files("expired-client")
    }

    /// Returns a client certificate with the same name, signed by the unrelated CA.
    #[must_use]
    pub fn foreign_client(&self) -> CertFiles {
        self.files("foreign-client")
    }

    #[cfg(not(feature = "tls"))]
    fn issue(&self, _client_name: &str) -> io::Result<()> {
        Err(io::Error::other("certificates need the feature `tls` of kvdb-servers"))
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn files(&self, name: &str) -> CertFiles {
        CertFiles { cert: self.path(&format!("{name}.crt")), key: self.path(&format!("{name}.key")) }
    }
}
