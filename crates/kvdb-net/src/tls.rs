//! Configures TLS with the trusted CAs and the client's certificate, and explains failed handshakes.

use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::sync::Arc;

use kvdb_core::portworx::DetailedError::NoCertificate;
use kvdb_core::{Error, ErrorKind, Result};
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, OtherError, SignatureScheme};
use rustls_platform_verifier::BuilderVerifierExt as _;

use crate::connect::ConnectError;
use crate::options::{invalid, set};
use crate::renewed::Renewed;
use crate::verify::{Check, Verifier};
use crate::{pem, resumption};

/// The TLS options. Each field is named after its option, and an empty value counts as unset.
///
/// The files are read again once they have changed: the next connection uses renewed certificates.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsOptions<'a> {
    /// A PEM file with the CAs that sign the servers' certificates, or with the servers' certificates themselves.
    /// Defaults to the CAs that the system trusts.
    pub ca_file: Option<&'a Path>,
    /// An alias for `ca_file`. If both are set, this one takes precedence.
    pub trusted_ca_file: Option<&'a Path>,
    /// A PEM file of the client's certificate, with all intermediate certificates.
    pub cert_file: Option<&'a Path>,
    /// A PEM file of the private key of `cert_file`.
    pub cert_key_file: Option<&'a Path>,
    /// The name to expect in the servers' certificates. Defaults to the endpoint's host.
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
    /// Returns `InvalidConfig` if an option or file is invalid. The message names the option and how to fix it.
    pub fn client_config(&self) -> Result<ClientConfig> {
        self.config(Check::Name)
    }

    /// Like [`TlsOptions::client_config`], but does not check the name in a certificate that a CA in `ca_file` has signed.
    ///
    /// # Errors
    /// Fails like [`TlsOptions::client_config`], and also if `ca_file` is not set.
    pub fn client_config_for_any_name(&self) -> Result<ClientConfig> {
        match self.files() {
            [(_, None), (_, None), ..] => Err(invalid("certificates of any name need a known CA: set `ca_file` to it")),
            _ => self.config(Check::AnyName),
        }
    }

    fn config(&self, check: Check) -> Result<ClientConfig> {
        let files: Vec<_> = self.files().into_iter().filter_map(|(_, path)| path).collect();
        let resumption = resumption::until_changed(&files)?;
        let mut config = self.read_files(check)?;
        config.resumption = resumption;
        Ok(config)
    }

    fn read_files(&self, check: Check) -> Result<ClientConfig> {
        let [trusted, ca, (_, certificate), (_, key)] = self.files();
        if let [(used, Some(one)), (ignored, Some(other))] = [trusted, ca]
            && one != other
        {
            kvdb_core::options::warn_of_conflict(used, ignored);
        }
        let identity = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (Some(_), None) => {
                let message = "`cert_file` needs its private key: set `cert_key_file`. If the file is the server's CA, pass \
                               it as `ca_file` instead";
                return Err(invalid(message).with_detail(NoCertificate));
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
                let verifier = Verifier::of(option, path, check, &provider)?;
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            (None, true) => builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier::any(&provider))),
            (Some((option, _)), true) => {
                return Err(invalid(format!("`{option}` and `insecure_skip_verify` exclude each other: remove one")));
            }
            (None, false) => builder.with_platform_verifier().map_err(|source| {
                invalid("this system has no CA certificates: set `ca_file` to those that you trust").with_source(source)
            })?,
        };
        let Some((certificate, key)) = identity else { return Ok(builder.with_no_client_auth()) };
        let files = (certificate.to_owned(), key.to_owned());
        let identity =
            Renewed::new(&[certificate, key], move || pem::identity(&files.0, &files.1, &provider).map(Arc::new))?;
        Ok(builder.with_client_cert_resolver(Arc::new(identity)))
    }

    /// Returns the `server_name` option.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if it is neither a host name nor an IP address.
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
    cfg_select! {
        feature = "tls" => Ok(Arc::new(rustls::crypto::aws_lc_rs::default_provider())),
        feature = "tls-ring" => {
            #[allow(deprecated, reason = "newer versions of rustls discourage ring, but the app has chosen it")]
            let ring = rustls::crypto::ring::default_provider();
            Ok(Arc::new(ring))
        }
        _ => Err(without_tls()),
    }
}

/// Returns the error to report if the program was built without TLS for this store.
#[must_use]
pub fn without_tls() -> Error {
    invalid("this program was built without TLS for this store: switch on the cargo feature `tls` of kvdb")
}

impl ResolvesClientCert for Renewed<CertifiedKey> {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Finds the rustls error in the source chain of `error`.
pub(crate) fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut causes = std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the wrapped error.
        Some(error) => error.get_ref().map(|inner| inner as &(dyn StdError + 'static)),
        None => error.source(),
    });
    causes.find_map(|cause| match cause.downcast_ref() {
        Some(ConnectError::Tls(error)) => Some(error),
        _ => cause.downcast_ref(),
    })
}

/// If `error` is a permanent TLS failure, returns its error kind and advice for the user. Nothing was written, because
/// the handshake precedes every request.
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

/// Appends advice to `$cause`: the command that reissues a server's certificate as version 3 with a `subjectAltName`.
macro_rules! sign_again {
    ($cause:literal) => {
        concat!(
            $cause,
            ". If it is self-signed, name it in `ca_file`. Otherwise, sign it again: `openssl x509 \
             -x509toreq -in server.crt -signkey server.key | openssl x509 -req -CA ca.crt -CAkey ca.key -days 365 -extfile \
             <(echo subjectAltName=DNS:HOST) -out new.crt`"
        )
    };
}

fn server_certificate(problem: &CertificateError) -> &'static str {
    if let CertificateError::Other(OtherError(cause)) = problem {
        match cause.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                return sign_again!("the server's certificate has version 1 of X.509 and cannot be verified");
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                return "the server's certificate is marked as a CA (CA:TRUE): name this very certificate in \
                        `ca_file`";
            }
            _ => {}
        }
    }
    match problem {
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            sign_again!("the server's certificate has no subjectAltName")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the server's certificate is not for servers: it needs `extendedKeyUsage=serverAuth`"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the server's certificate has expired: renew it"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: check the clocks"
        }
        CertificateError::UnknownIssuer => {
            "no trusted CA has signed the server's certificate: set `ca_file` to the one that has"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the server's certificate is for other names: set `server_name` to one of them, or use it as endpoint"
        }
        CertificateError::Revoked => "the server's certificate was revoked: renew it",
        _ => "the server's certificate is not accepted: check it and `ca_file`",
    }
}

fn client_certificate(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateRequired => {
            "the server wants a certificate from the client: set `cert_file` and `cert_key_file`"
        }
        AlertDescription::CertificateExpired => "the client's certificate has expired: renew `cert_file`",
        AlertDescription::UnknownCA => "the server does not trust the CA that signed `cert_file`",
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
    use super::*;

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
