//! Makes the keys and signs the certificates.

use super::Certs;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use std::io;

/// The names in a server's certificate. Consul servers require the last name in each other's certificates.
const SERVER_NAMES: [&str; 4] = ["localhost", "127.0.0.1", "::1", "server.dc1.consul"];

#[derive(Clone, Copy)]
enum Life {
    Now,
    Past,
}

impl Certs {
    pub(super) fn issue(&self, client_name: &str) -> io::Result<()> {
        let authority = self.authority("ca", "kvdb test authority")?;
        let foreign = self.authority("foreign-ca", "foreign test authority")?;
        self.server("server", &authority, Life::Now)?;
        self.server("expired-server", &authority, Life::Past)?;
        self.client("client", client_name, &authority, Life::Now)?;
        self.client("expired-client", client_name, &authority, Life::Past)?;
        self.client("foreign-client", client_name, &foreign, Life::Now)?;
        Ok(())
    }

    fn authority(&self, file: &str, name: &str) -> io::Result<CertifiedIssuer<'static, KeyPair>> {
        let mut params = params(&[], name, Life::Now)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let issuer = CertifiedIssuer::self_signed(params, key()?).map_err(io::Error::other)?;
        std::fs::write(self.files(file).cert, issuer.pem())?;
        Ok(issuer)
    }

    fn server(&self, file: &str, issuer: &CertifiedIssuer<'_, KeyPair>, life: Life) -> io::Result<()> {
        let mut params = params(&SERVER_NAMES, "localhost", life)?;
        // A server is a client of its peers too.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(file, params, issuer)
    }

    fn client(&self, file: &str, name: &str, issuer: &CertifiedIssuer<'_, KeyPair>, life: Life) -> io::Result<()> {
        let mut params = params(&[], name, life)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(file, params, issuer)
    }

    fn sign(&self, file: &str, mut params: CertificateParams, issuer: &CertifiedIssuer<'_, KeyPair>) -> io::Result<()> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = key()?;
        let certificate = params.signed_by(&key, issuer).map_err(io::Error::other)?;
        let files = self.files(file);
        std::fs::write(files.cert, certificate.pem())?;
        std::fs::write(files.key, key.serialize_pem())
    }
}

fn key() -> io::Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)
}

fn params(names: &[&str], common_name: &str, life: Life) -> io::Result<CertificateParams> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = match life {
        Life::Now => (date_time_ymd(2020, 1, 1), date_time_ymd(2100, 1, 1)),
        Life::Past => (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1)),
    };
    Ok(params)
}
