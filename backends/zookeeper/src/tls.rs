//! TLS for ZooKeeper's client, which needs the PEM text of all files.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::Result;
use kvdb_net::{invalid, provider, read_pem};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use zookeeper::Connector;
pub(crate) use zookeeper::TlsOptions;

use crate::config::ZooKeeperConfig;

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
    // Our own connections find out why the client refuses a certificate, so they must refuse the same ones.
    let own = config.tls_options().strict_client_config()?;
    let refused =
        |_| invalid("ZooKeeper's client does not accept the files in `ca_file`, `cert_file` and `cert_key_file`");
    let authorities = match &config.ca_file {
        Some(path) => read_pem("ca_file", path)?,
        None => system_authorities(),
    };
    let mut options = TlsOptions::new().with_pem_ca(&authorities).map_err(refused)?;
    if let (Some(certificate), Some(key)) = (&config.cert_file, &config.cert_key_file) {
        let (certificate, key) = (read_pem("cert_file", certificate)?, read_pem("cert_key_file", key)?);
        options = options.with_pem_identity(&certificate, &key).map_err(refused)?;
    }
    Ok((Arc::new(own), options))
}

/// Makes the client use TLS.
pub(crate) fn add(connector: Connector, options: &TlsOptions) -> Connector {
    connector.with_tls(options.clone())
}

/// Returns the authorities that the system trusts, or those of the variables SSL_CERT_FILE and SSL_CERT_DIR.
fn system_authorities() -> String {
    let found = rustls_native_certs::load_native_certs().certs;
    let pem = |certificate| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(certificate))
    };
    found.iter().map(pem).collect()
}
