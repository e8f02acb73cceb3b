//! TLS for ZooKeeper's client, which needs the PEM text of all files.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::{Error, Result};
use kvdb_net::{Renewed, invalid, provider, read_pem};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use zookeeper::{Connector, TlsCa, TlsCerts, TlsDynamicCerts, TlsIdentity};

use crate::config::ZooKeeperConfig;

const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The certificates of all sessions of a handle.
pub(crate) struct TlsOptions {
    certs: TlsDynamicCerts,
    /// Each entry updates `certs` when it reloads its files.
    files: Arc<[Renewed<()>]>,
}

/// Reads and checks the files, for our own connections and for the client's.
///
/// # Errors
/// `InvalidConfig` naming the option and the next step.
pub(crate) fn load(config: &ZooKeeperConfig) -> Result<(Arc<ClientConfig>, TlsOptions)> {
    // The client uses the process's default provider, and panics if there is none.
    if CryptoProvider::get_default().is_none() {
        // Another thread may install one first.
        let _ = CryptoProvider::clone(&*provider()?).install_default();
    }
    // Our direct connections diagnose why the client rejects a certificate, so they must reject the same certificates.
    let own = config.tls_options().strict_client_config()?;
    let certs = TlsCerts::builder().with_ca(read_ca(config.ca_file.as_deref())?).build().map_err(refused)?;
    let certs = TlsDynamicCerts::new(certs);
    let mut files = Vec::new();
    if let Some(path) = config.ca_file.clone() {
        let certs = certs.clone();
        files.push(Renewed::new(&[&path.clone()], move || {
            certs.update_ca(read_ca(Some(&path))?);
            Ok(Arc::default())
        })?);
    }
    if let Some((certificate, key)) = config.cert_file.clone().zip(config.cert_key_file.clone()) {
        let certs = certs.clone();
        files.push(Renewed::new(&[&certificate.clone(), &key.clone()], move || {
            certs.update_identity(Some(read_identity(&certificate, &key)?));
            Ok(Arc::default())
        })?);
    }
    let files: Arc<[Renewed<()>]> = files.into();
    tokio::spawn(poll(Arc::downgrade(&files)));
    Ok((Arc::new(own), TlsOptions { certs, files }))
}

/// Polls for renewed certificates. The client reconnects automatically and has no hook for reloading them at that point.
async fn poll(files: Weak<[Renewed<()>]>) {
    while let Some(files) = files.upgrade().filter(|files| !files.is_empty()) {
        refresh(&files);
        tokio::time::sleep(FILE_POLL_INTERVAL).await;
    }
}

fn refresh(files: &[Renewed<()>]) {
    for file in files {
        file.current();
    }
}

fn read_ca(ca_file: Option<&Path>) -> Result<TlsCa> {
    let Some(path) = ca_file else { return TlsCa::from_pem(&system_authorities()).map_err(refused) };
    kvdb_net::TlsOptions { ca_file, ..Default::default() }.strict_client_config()?;
    TlsCa::from_pem(&read_pem("ca_file", path)?).map_err(refused)
}

fn read_identity(certificate: &Path, key: &Path) -> Result<TlsIdentity> {
    // The client would accept a certificate with the wrong key, and then fail to open sessions. This config only checks the pair.
    let without_ca = kvdb_net::TlsOptions { insecure_skip_verify: true, ..Default::default() };
    kvdb_net::TlsOptions { cert_file: Some(certificate), cert_key_file: Some(key), ..without_ca }
        .strict_client_config()?;
    TlsIdentity::from_pem(&read_pem("cert_file", certificate)?, &read_pem("cert_key_file", key)?).map_err(refused)
}

fn refused(_: zookeeper::Error) -> Error {
    invalid("ZooKeeper's client does not accept the files in `ca_file`, `cert_file` and `cert_key_file`")
}

pub(crate) fn add(connector: Connector, options: &TlsOptions) -> Connector {
    refresh(&options.files);
    connector.with_tls(zookeeper::TlsOptions::new().with_certs(options.certs.clone()))
}

/// Returns the system's trusted CAs, or those named by `SSL_CERT_FILE` and `SSL_CERT_DIR`.
fn system_authorities() -> String {
    let found = rustls_native_certs::load_native_certs().certs;
    let pem = |certificate| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(certificate))
    };
    found.iter().map(pem).collect()
}
