//! Decides whether a server's certificate is accepted.
//!
//! rustls checks the certificate first. If it rejects the certificate, kvdb still accepts two kinds, because they prove
//! everything that the user asked for:
//!
//! * A certificate that is itself in `ca_file`.
//! * An X.509 version 1 certificate signed by a CA in `ca_file`, provided that names are not checked.
//!
//! Only rustls can check name constraints, so these exceptions do not apply to an entry that has them.
//!
//! rustls treats every entry in `ca_file` as a CA. Entries with `CA:FALSE` are therefore kept separately, as *pins*.

use std::path::Path;
use std::sync::{Arc, Once};

use kvdb_core::Result;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;

use crate::options::invalid;
use crate::pem::{certificates, shown};
use crate::renewed::Renewed;
use crate::x509::Certificate;

/// What a server's certificate must prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// The certificate is trusted. Its name is not checked.
    AnyName,
    /// The certificate is trusted and matches the server's name.
    Name,
}

/// The content of `ca_file`.
struct TrustFile {
    /// `None` if the file has only pins.
    issuers: Option<Authorities>,
    pins: Vec<Pin>,
}

/// An entry with `CA:FALSE`. It vouches only for certificates that have the same key, such as its renewal, and only for
/// the names that it lists.
struct Pin {
    certificate: Certificate,
    der: CertificateDer<'static>,
    authority: Authorities,
}

/// What a server has presented, and how to check it.
#[derive(Clone, Copy)]
struct Handshake<'a> {
    end_entity: &'a CertificateDer<'a>,
    intermediates: &'a [CertificateDer<'a>],
    name: &'a ServerName<'a>,
    now: UnixTime,
    check: Check,
    algorithms: &'a WebPkiSupportedAlgorithms,
}

impl TrustFile {
    fn read(option: &str, path: &Path, provider: &Arc<CryptoProvider>) -> Result<Self> {
        let trust = |entries| Authorities::new(entries, option, path, provider);
        let mut issuers = Vec::new();
        let mut pins = Vec::new();
        for der in certificates(option, path)? {
            match Certificate::parse(&der).filter(Certificate::is_end_entity) {
                Some(certificate) => pins.push(Pin { certificate, authority: trust(vec![der.clone()])?, der }),
                None => issuers.push(der),
            }
        }
        let issuers = if issuers.is_empty() && !pins.is_empty() { None } else { Some(trust(issuers)?) };
        Ok(Self { issuers, pins })
    }

    /// Verifies the server's certificate, and returns the entries that vouch for it.
    fn verify(&self, handshake: Handshake<'_>) -> Result<&Authorities, rustls::Error> {
        let mut verdict = match &self.issuers {
            Some(issuers) => issuers.verify(handshake).map(|_| issuers),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        let key = Certificate::parse(handshake.end_entity).map(|certificate| certificate.public_key);
        for pin in self.pins.iter().filter(|pin| Some(&pin.certificate.public_key) == key.as_ref()) {
            verdict = verdict.or_else(|_| {
                if handshake.check != Check::AnyName {
                    check_name(&pin.certificate, &pin.der, handshake.name)?;
                }
                pin.authority.verify(handshake).map(|_| &pin.authority)
            });
        }
        verdict
    }
}

/// Entries of `ca_file` that rustls uses as trust anchors.
struct Authorities {
    expiry_warning: Once,
    verifier: Arc<WebPkiServerVerifier>,
    certificates: Vec<Certificate>,
}

impl Authorities {
    fn new(
        entries: Vec<CertificateDer<'_>>,
        option: &str,
        path: &Path,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self> {
        let (mut roots, mut parsed) = (RootCertStore::empty(), Vec::new());
        for certificate in entries {
            parsed.extend(Certificate::parse(&certificate));
            roots.add(certificate).map_err(|source| {
                invalid(format!("`{option}`: `{}` has a certificate that cannot be read", shown(path)))
                    .with_source(source)
            })?;
        }
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider))
            .build()
            .map_err(|source| invalid(format!("`{option}` has no usable CA certificate")).with_source(source))?;
        Ok(Self { expiry_warning: Once::new(), verifier, certificates: parsed })
    }

    fn verify(&self, handshake: Handshake<'_>) -> Result<ServerCertVerified, rustls::Error> {
        let Handshake { end_entity, intermediates, name, now, check, algorithms } = handshake;
        let any_name = check == Check::AnyName;
        let refusal = match self.verifier.verify_server_cert(end_entity, intermediates, name, &[], now) {
            // rustls checks the name last, so all other checks have passed.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if any_name => return Ok(ServerCertVerified::assertion()),
            Err(refusal) => refusal,
            Ok(verified) => return Ok(verified),
        };
        let Some(certificate) = Certificate::parse(end_entity) else { return Err(refusal) };
        // Accept a CA-signed version 1 certificate only if names are not checked. Version 1 has no extended key usage,
        // so a client whose user name equals a host name could impersonate that host.
        if !self.contain(&certificate) {
            if !(any_name && certificate.is_version_1) {
                return Err(refusal);
            }
            match self.issuer_of(&certificate, algorithms) {
                None => return Err(CertificateError::UnknownIssuer.into()),
                Some(issuer) if issuer.has_name_constraints() => return Err(refusal),
                Some(_) => {}
            }
        }
        check_use(&certificate, now)?;
        if !certificate.is_version_1 {
            // Parsing rejects unknown critical extensions.
            ParsedCertificate::try_from(end_entity)?;
        }
        if !any_name {
            check_name(&certificate, end_entity, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    /// Warns if the server's chain is trusted only because of an expired entry. Other entries of a bundle do not matter.
    fn warn_if_expired(&self, handshake: Handshake<'_>) {
        let is_expired =
            |certificate: &Certificate| check_use(certificate, handshake.now) == Err(CertificateError::Expired);
        let mut unused: Vec<_> = handshake.intermediates.iter().filter_map(|der| Certificate::parse(der)).collect();
        let mut links = Vec::from_iter(Certificate::parse(handshake.end_entity));
        let mut expired = None;
        while let Some(link) = links.pop() {
            for known in self.certificates.iter().filter(|known| known.subject == link.issuer) {
                if !is_expired(known) {
                    return;
                }
                expired = Some(known);
            }
            links.extend(unused.extract_if(.., |next| next.subject == link.issuer && !is_expired(next)));
        }
        if let Some(expired) = expired {
            let name = expired.common_name().unwrap_or_default();
            self.expiry_warning.call_once(|| {
                tracing::warn!(target: "kvdb::notice", "the certificate {name:?} in `ca_file` has expired, but is still trusted: renew it");
            });
        }
    }

    fn contain(&self, certificate: &Certificate) -> bool {
        !certificate.has_name_constraints() && self.certificates.iter().any(|known| known.signed == certificate.signed)
    }

    /// Returns the CA that directly signed `certificate`.
    fn issuer_of(&self, certificate: &Certificate, algorithms: &WebPkiSupportedAlgorithms) -> Option<&Certificate> {
        let Certificate { issuer, signed, signature, .. } = certificate;
        let mut named = self.certificates.iter().filter(|known| known.subject == *issuer);
        named.find(|known| has_signed(&known.public_key, algorithms.all, signed, signature))
    }
}

/// Checks a server's certificate, and that the server has its private key.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// `None` accepts every certificate.
    trusted: Option<(Renewed<TrustFile>, Check)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Accepts any certificate with any name.
    pub(crate) fn any(provider: &CryptoProvider) -> Self {
        Self { trusted: None, algorithms: provider.signature_verification_algorithms }
    }

    /// Trusts the certificates in the file that `option` names.
    pub(crate) fn of(option: &'static str, path: &Path, check: Check, provider: &Arc<CryptoProvider>) -> Result<Self> {
        let (file, shared) = (path.to_owned(), Arc::clone(provider));
        let authorities = Renewed::new(&[path], move || TrustFile::read(option, &file, &shared).map(Arc::new))?;
        Ok(Self { trusted: Some((authorities, check)), ..Self::any(provider) })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some((authorities, check)) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let handshake = Handshake { end_entity, intermediates, name, now, check: *check, algorithms: &self.algorithms };
        match authorities.current().verify(handshake) {
            Ok(vouching) => vouching.warn_if_expired(handshake),
            // A regenerated CA has the same name but a different key, so report it as an unknown issuer.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::BadSignature
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            )) => return Err(CertificateError::UnknownIssuer.into()),
            Err(refusal) => return Err(refusal),
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(key) = key_of_version_1(certificate) else {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let mut schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        match schemes.any(|(_, algorithms)| has_signed(&key, algorithms, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match key_of_version_1(certificate) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms),
            None => verify_tls13_signature(message, certificate, signed, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn key_of_version_1(certificate: &[u8]) -> Option<Vec<u8>> {
    Certificate::parse(certificate).filter(|parsed| parsed.is_version_1).map(|parsed| parsed.public_key)
}

/// Returns whether the owner of a public key has signed `message` with one of these algorithms.
fn has_signed(
    key: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Checks that a server may use the certificate now.
fn check_use(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let (now, (first, last)) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity);
    if now < first {
        Err(CertificateError::NotValidYet)
    } else if now > last {
        Err(CertificateError::Expired)
    } else if !certificate.may_serve() {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

/// Checks the name of a certificate that is itself trusted. If it has no alternative names, the common name is used, as
/// in libpq: <https://www.postgresql.org/docs/current/libpq-ssl.html>.
fn check_name(certificate: &Certificate, der: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), rustls::Error> {
    if certificate.has_alternative_names() {
        return verify_server_name(&ParsedCertificate::try_from(der)?, name);
    }
    match certificate.common_name().is_some_and(|common| common.eq_ignore_ascii_case(&name.to_str())) {
        true => Ok(()),
        false => Err(CertificateError::NotValidForName.into()),
    }
}
