//! TLS: the trusted authorities, the client's certificate, and explanations for failed handshakes.

use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::sync::Arc;

use kvdb_core::portworx::DetailedError::NoCertificate;
use kvdb_core::{Error, ErrorKind, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_platform_verifier::BuilderVerifierExt as _;

use crate::connect::ConnectError;
use crate::options::{invalid, set};
use crate::renewed::Renewed;

/// The options of TLS. Each field has the name of its option; an empty one is not set.
///
/// The files are read again once they have changed: the next connection uses renewed certificates.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsOptions<'a> {
    /// A PEM file of the authorities that sign the servers' certificates. Default: the authorities that the system
    /// trusts.
    pub ca_file: Option<&'a Path>,
    /// The same under another name. It wins over `ca_file`.
    pub trusted_ca_file: Option<&'a Path>,
    /// A PEM file of the client's certificate, with all intermediate certificates.
    pub cert_file: Option<&'a Path>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<&'a Path>,
    /// The name that the servers' certificates must have if it is not the endpoint's host.
    pub server_name: Option<&'a str>,
    /// Whether to accept every certificate. For tests only.
    pub insecure_skip_verify: bool,
}

impl<'a> TlsOptions<'a> {
    fn files(&self) -> [(&'static str, Option<&'a Path>); 4] {
        [
            ("trusted_ca_file", self.trusted_ca_file),
            ("ca_file", self.ca_file),
            ("cert_file", self.cert_file),
            ("cert_key_file", self.cert_key_file),
        ]
        .map(|(option, path)| (option, path.filter(|path| !path.as_os_str().is_empty())))
    }

    /// Returns the name of an option that is set, if there is one.
    #[must_use]
    pub fn given(&self) -> Option<&'static str> {
        let file = self.files().into_iter().find_map(|(option, path)| path.map(|_| option));
        file.or_else(|| self.insecure_skip_verify.then_some("insecure_skip_verify"))
            .or_else(|| set(self.server_name).map(|_| "server_name"))
    }

    /// Reads and checks the files.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option and the next step.
    pub fn client_config(&self) -> Result<ClientConfig> {
        self.config(false)
    }

    /// Like [`TlsOptions::client_config`], but a certificate that an authority of `ca_file` has signed may have any name.
    ///
    /// # Errors
    /// `InvalidConfig` naming the option and the next step, also without `ca_file`.
    pub fn client_config_for_any_name(&self) -> Result<ClientConfig> {
        match self.files() {
            [(_, None), (_, None), ..] => {
                Err(invalid("certificates of any name need a known authority: set `ca_file` to it"))
            }
            _ => self.config(true),
        }
    }

    fn config(&self, any_name: bool) -> Result<ClientConfig> {
        let [trusted, ca, (_, certificate), (_, key)] = self.files();
        let identity = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (Some(_), None) => {
                return Err(
                    invalid("`cert_file` needs its private key: set `cert_key_file`").with_detail(NoCertificate)
                );
            }
            (None, Some(_)) => {
                return Err(
                    invalid("`cert_key_file` needs its certificate: set `cert_file`").with_detail(NoCertificate)
                );
            }
        };
        let provider = provider()?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|source| invalid("the process's crypto provider has no TLS 1.2 or 1.3").with_source(source))?;
        let authorities = [trusted, ca].into_iter().find_map(|(option, path)| Some((option, path?)));
        let builder = match (authorities, self.insecure_skip_verify) {
            (Some((option, path)), false) => {
                let (file, provider) = (path.to_owned(), Arc::clone(&provider));
                let verifier = Renewed::new(&[path], move || {
                    let roots = Arc::new(authorities_in(option, &file)?);
                    WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build().map_err(
                        |source| invalid(format!("`{option}` has no authority that can be used")).with_source(source),
                    )
                })?;
                let authorities = Authorities { verifier, any_name };
                builder.dangerous().with_custom_certificate_verifier(Arc::new(authorities))
            }
            (None, true) => {
                let any = AnyCertificate(Arc::clone(&provider));
                builder.dangerous().with_custom_certificate_verifier(Arc::new(any))
            }
            (Some((option, _)), true) => {
                return Err(invalid(format!("`{option}` and `insecure_skip_verify` exclude each other: remove one")));
            }
            (None, false) => builder.with_platform_verifier().map_err(|source| {
                invalid("this system has no certificate authorities: set `ca_file` to those that you trust")
                    .with_source(source)
            })?,
        };
        let Some((certificate, key)) = identity else { return Ok(builder.with_no_client_auth()) };
        let files = (certificate.to_owned(), key.to_owned());
        let identity = Renewed::new(&[certificate, key], move || {
            let chain = certificates("cert_file", &files.0)?;
            CertifiedKey::from_der(chain, private_key(&files.1)?, &provider).map(Arc::new).map_err(|source| {
                invalid("`cert_key_file` is not the key of `cert_file`: give the two that were made together")
                    .with_source(source)
            })
        })?;
        Ok(builder.with_client_cert_resolver(Arc::new(identity)))
    }

    /// Returns the option `server_name`.
    ///
    /// # Errors
    /// `InvalidConfig` if no certificate can have it.
    pub fn server_name(&self) -> Result<Option<ServerName<'static>>> {
        let name = set(self.server_name).map(|name| ServerName::try_from(name.to_owned()));
        name.transpose()
            .map_err(|source| invalid("`server_name` is neither a host name nor an address").with_source(source))
    }
}

/// Returns the crypto provider for TLS: the one that the process has installed, or else the one that was compiled in.
///
/// # Errors
/// `InvalidConfig` if there is none.
pub fn provider() -> Result<Arc<CryptoProvider>> {
    if let Some(chosen) = CryptoProvider::get_default() {
        return Ok(Arc::clone(chosen));
    }
    #[cfg(feature = "tls")]
    return Ok(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    #[cfg(all(feature = "tls-ring", not(feature = "tls")))]
    return Ok(Arc::new(rustls::crypto::ring::default_provider()));
    #[cfg(not(any(feature = "tls", feature = "tls-ring")))]
    Err(without_tls())
}

/// Returns the error of a program that was built without TLS for this store.
#[must_use]
pub fn without_tls() -> Error {
    invalid("this program was built without TLS for this store: switch on the cargo feature `tls` of kvdb")
}

fn authorities_in(option: &str, path: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(option, path)? {
        roots.add(certificate).map_err(|source| {
            invalid(format!("`{option}`: `{}` has a certificate that cannot be read", shown(path))).with_source(source)
        })?;
    }
    Ok(roots)
}

fn certificates(option: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(&read(option, path)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| invalid(format!("`{option}`: `{}` is not a PEM file", shown(path))))?;
    match found.is_empty() {
        true => Err(invalid(format!("`{option}`: `{}` has no certificate (-----BEGIN CERTIFICATE-----)", shown(path)))),
        false => Ok(found),
    }
}

/// The source of an error could quote the key, so it is left out.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&read("cert_key_file", path)?).map_err(|_| {
        let path = shown(path);
        invalid(format!("`cert_key_file`: `{path}` has no unencrypted private key (-----BEGIN PRIVATE KEY-----)"))
    })
}

fn read(option: &str, path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| invalid(format!("`{option}`: cannot read `{}`: {error}", shown(path))))
}

fn shown(path: &Path) -> String {
    path.to_string_lossy().escape_debug().to_string()
}

/// Accepts any certificate with any name. The server must still have its private key.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

impl ResolvesClientCert for Renewed<CertifiedKey> {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Accepts certificates that the authorities of a file have signed.
#[derive(Debug)]
struct Authorities {
    verifier: Renewed<WebPkiServerVerifier>,
    any_name: bool,
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verifier = self.verifier.current();
        // The name is checked last.
        match verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.any_name => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.current().verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.current().verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.current().supported_verify_schemes()
    }
}

/// Returns the error of TLS behind `error`.
pub(crate) fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut causes = std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // Its `source` skips the error inside.
        Some(error) => error.get_ref().map(|inner| inner as &(dyn StdError + 'static)),
        None => error.source(),
    });
    causes.find_map(|cause| match cause.downcast_ref() {
        Some(ConnectError::Tls(error)) => Some(error),
        _ => cause.downcast_ref(),
    })
}

/// Returns the kind of error and the next step if a connection failed because of TLS and will fail again. The handshake
/// comes before every request, so nothing was written.
#[must_use]
pub fn tls_problem(error: &(dyn StdError + 'static)) -> Option<(ErrorKind, &'static str)> {
    Some(match tls_error(error)? {
        rustls::Error::InvalidCertificate(problem) => (ErrorKind::Unauthenticated, server_certificate(problem)),
        rustls::Error::NoCertificatesPresented => (ErrorKind::Unauthenticated, "the server shows no certificate"),
        rustls::Error::AlertReceived(alert) => (ErrorKind::Unauthenticated, client_certificate(*alert)?),
        rustls::Error::InvalidMessage(_) => {
            (ErrorKind::InvalidConfig, "the server does not speak TLS: write http:// in front of the endpoint")
        }
        _ => return None,
    })
}

fn server_certificate(problem: &CertificateError) -> &'static str {
    match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the server's certificate has expired: renew it"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: check the clocks"
        }
        CertificateError::UnknownIssuer => {
            "no trusted authority has signed the server's certificate: set `ca_file` to the one that has"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the server's certificate is for other names: set `server_name` to one of them, or use it as endpoint"
        }
        CertificateError::Revoked => "the server's certificate was revoked: renew it",
        _ => "the server's certificate is not accepted: see `ca_file` and `server_name`",
    }
}

fn client_certificate(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateRequired => {
            "the server wants a certificate from the client: set `cert_file` and `cert_key_file`"
        }
        AlertDescription::CertificateExpired => "the client's certificate has expired: renew `cert_file`",
        AlertDescription::UnknownCA => "the server does not trust the authority that signed `cert_file`",
        // These errors may be gone at the next attempt.
        AlertDescription::CloseNotify | AlertDescription::InternalError | AlertDescription::UserCanceled => {
            return None;
        }
        // Servers also send `BadCertificate` if they want a certificate and got none, as Consul 1.8.7 does.
        _ => "the server refuses the TLS handshake: check `cert_file` and `cert_key_file`, which it may want",
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kvdb_servers::Certs;

    use super::*;

    #[test]
    fn wrong_files_are_refused_with_the_next_step_and_not_shown() {
        let (certs, directory) = (Certs::new("client").unwrap(), tempfile::tempdir().unwrap());
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let (empty, junk) = (file("empty", ""), file("junk", "hunter2"));
        let broken = file("broken", "-----BEGIN CERTIFICATE-----\nhunter2\n-----END CERTIFICATE-----\n");
        let (ca, client, other) = (certs.ca(), certs.client_files(), certs.foreign_client());
        let plain = TlsOptions { ca_file: Some(&ca), ..TlsOptions::default() };
        for (options, expected) in [
            (TlsOptions { ca_file: Some(Path::new("/no/such")), ..plain }, "`ca_file`: cannot read `/no/such`"),
            (TlsOptions { ca_file: Some(directory.path()), ..plain }, "`ca_file`: cannot read"),
            (TlsOptions { ca_file: Some(&empty), ..plain }, "no certificate"),
            (TlsOptions { ca_file: Some(&client.key), ..plain }, "no certificate"),
            (TlsOptions { ca_file: Some(&broken), ..plain }, "`ca_file`"),
            (TlsOptions { trusted_ca_file: Some(&empty), ..plain }, "`trusted_ca_file`"),
            (TlsOptions { insecure_skip_verify: true, ..plain }, "exclude each other"),
            (TlsOptions { cert_file: Some(&client.cert), ..plain }, "`cert_key_file`"),
            (TlsOptions { cert_key_file: Some(&client.key), ..plain }, "`cert_file`"),
            (TlsOptions { cert_file: Some(&empty), cert_key_file: Some(&client.key), ..plain }, "`cert_file`"),
            (TlsOptions { cert_file: Some(&client.cert), cert_key_file: Some(&junk), ..plain }, "no unencrypted"),
            (TlsOptions { cert_file: Some(&client.cert), cert_key_file: Some(&other.key), ..plain }, "made together"),
        ] {
            let error = options.client_config().unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::InvalidConfig, "{error:?}");
            let text = format!("{error:?} {error}");
            assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
        }
        let whole = TlsOptions { cert_file: Some(&client.cert), cert_key_file: Some(&client.key), ..plain };
        assert!(whole.client_config().is_ok());
    }

    #[test]
    fn options_that_are_empty_are_not_set() {
        let empty = Some(Path::new(""));
        let mut options =
            TlsOptions { ca_file: empty, cert_file: empty, server_name: Some(""), ..TlsOptions::default() };
        assert!(options.given().is_none() && options.server_name().unwrap().is_none());
        options.server_name = Some("not a name");
        assert_eq!(options.given(), Some("server_name"));
        assert!(options.server_name().unwrap_err().to_string().contains("`server_name`"));
    }

    #[test]
    fn only_problems_that_stay_are_reported_as_problems_of_tls() {
        let problem = |error: rustls::Error| tls_problem(&io::Error::other(error)).map(|(kind, _)| kind);
        for error in [
            rustls::Error::InvalidCertificate(CertificateError::Expired),
            rustls::Error::NoCertificatesPresented,
            rustls::Error::AlertReceived(AlertDescription::BadCertificate),
        ] {
            assert_eq!(problem(error), Some(ErrorKind::Unauthenticated));
        }
        assert_eq!(problem(rustls::Error::AlertReceived(AlertDescription::InternalError)), None);
        assert_eq!(tls_problem(&io::Error::from(io::ErrorKind::ConnectionRefused)), None);
    }
}
