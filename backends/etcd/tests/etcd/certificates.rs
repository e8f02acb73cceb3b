//! Tests TLS: which certificates the client and the servers accept, and reloading renewed certificates.

use std::path::Path;
use std::process::Command;

use kvdb_core::{ErrorKind, KvdbExt, Options, Result, Retry};
use kvdb_etcd::FACTORY;
use kvdb_servers::{CertFiles, Etcd, EtcdSetup, Tls};

use crate::helpers::long_timeouts::open;
use crate::helpers::{refused, start, text};

fn trusting(etcd: &Etcd) -> Options {
    Options::new().set("ca_file", text(etcd.certs().unwrap().ca())).set("timeout", "5s")
}

fn showing(options: Options, files: &CertFiles) -> Options {
    options.set("cert_file", text(&files.cert)).set("cert_key_file", text(&files.key))
}

async fn try_it(etcd: &Etcd, options: Options) -> Result<()> {
    open(&etcd.endpoints(), options).await?.put("a", "1").await.map(drop)
}

async fn refuses(etcd: &Etcd, options: Options, kind: ErrorKind, says: &str) {
    let error = refused(try_it(etcd, options).await, &kind, says);
    assert_eq!(error.retry(), Retry::Never);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_server_is_accepted_by_its_authority_and_its_name() {
    let etcd = start(EtcdSetup::default().tls(Tls::Server));
    let foreign = text(etcd.certs().unwrap().foreign_ca());
    try_it(&etcd, trusting(&etcd)).await.unwrap();
    try_it(&etcd, trusting(&etcd).set("server_name", "localhost")).await.unwrap();
    try_it(&etcd, Options::new().set("CAFile", &foreign).set("TrustedCAFile", text(etcd.certs().unwrap().ca())))
        .await
        .unwrap();
    refuses(&etcd, Options::new().set("ca_file", &foreign), ErrorKind::Unauthenticated, "set `ca_file`").await;
    refuses(&etcd, trusting(&etcd).set("server_name", "db.example"), ErrorKind::Unauthenticated, "for other names")
        .await;
    try_it(&etcd, Options::new().set("insecure_skip_verify", "true")).await.unwrap();
}

/// Has the endpoint if a test starts itself as another process. That is needed because the trusted authorities are the
/// same for a whole process.
const ENDPOINT: &str = "KVDB_TEST_ENDPOINT";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn without_a_ca_file_the_systems_authorities_are_trusted() {
    if let Ok(endpoint) = std::env::var(ENDPOINT) {
        open(&[endpoint], Options::new()).await.unwrap().put("a", "1").await.unwrap();
        return;
    }
    let etcd = start(EtcdSetup::default().tls(Tls::Server));
    let trusting = |authority: &Path| {
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--ignored", "--exact", "certificates::without_a_ca_file_the_systems_authorities_are_trusted"]);
        test.env(ENDPOINT, &etcd.endpoints()[0]).env("SSL_CERT_FILE", authority).env_remove("SSL_CERT_DIR");
        let output = test.output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let certs = etcd.certs().unwrap();
    let (connects, delivered) = trusting(&certs.ca());
    assert!(connects && delivered.contains("1 passed"), "{delivered}");
    let (connects, delivered) = trusting(&certs.foreign_ca());
    assert!(!connects && delivered.contains("set `ca_file`"), "{delivered}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn an_endpoint_without_scheme_is_tls_once_an_authority_is_named() {
    let etcd = start(EtcdSetup::default().tls(Tls::Server));
    let bare = etcd.endpoints()[0].replace("https://", "");
    open(&[bare], trusting(&etcd)).await.unwrap().put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_server_whose_certificate_has_expired_is_refused() {
    let etcd = start(EtcdSetup::default().tls(Tls::Server).expired_server());
    refuses(&etcd, trusting(&etcd), ErrorKind::Unauthenticated, "has expired: renew it").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_server_that_wants_a_certificate_gets_a_good_one_or_explains_what_is_wrong() {
    let etcd = start(EtcdSetup::default().tls(Tls::Mutual));
    let certs = etcd.certs().unwrap();
    try_it(&etcd, showing(trusting(&etcd), &certs.client_files())).await.unwrap();
    refuses(&etcd, trusting(&etcd), ErrorKind::Unauthenticated, "`cert_file` and `cert_key_file`").await;
    let expired = showing(trusting(&etcd), &certs.expired_client());
    refuses(&etcd, expired, ErrorKind::Unauthenticated, "`cert_file`").await;
    let foreign = showing(trusting(&etcd), &certs.foreign_client());
    refuses(&etcd, foreign, ErrorKind::Unauthenticated, "`cert_file`").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn renewed_files_are_used_by_the_next_connection() {
    let etcd = start(EtcdSetup::default().tls(Tls::Mutual));
    let (certs, directory) = (etcd.certs().unwrap(), tempfile::tempdir().unwrap());
    let [authority, cert, key] = ["ca", "cert", "key"].map(|name| directory.path().join(name));
    let replace = |by: &Path, client: &CertFiles| {
        for (from, to) in [(by, &authority), (&client.cert, &cert), (&client.key, &key)] {
            std::fs::copy(from, to).unwrap();
        }
    };
    replace(&certs.foreign_ca(), &certs.client_files());
    let options = Options::new().set("ca_file", text(&authority)).set("timeout", "5s");
    let files = CertFiles { cert: cert.clone(), key: key.clone() };
    let kv = open(&etcd.endpoints(), showing(options, &files)).await.unwrap();
    refused(kv.put("a", "1").await, &ErrorKind::Unauthenticated, "set `ca_file`");
    replace(&certs.ca(), &certs.expired_client());
    refused(kv.put("a", "1").await, &ErrorKind::Unauthenticated, "`cert_file`");
    replace(&certs.ca(), &certs.client_files());
    kv.put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_certificate_names_a_user_where_there_are_users() {
    let etcd = start(EtcdSetup::default().tls(Tls::Mutual).auth());
    let files = etcd.certs().unwrap().client_files();
    try_it(&etcd, showing(trusting(&etcd), &files)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn the_servers_version_is_reported() {
    let etcd = start(EtcdSetup::default().tls(Tls::Server));
    let version = (FACTORY.version)(etcd.endpoints()[0].clone(), trusting(&etcd)).await.unwrap();
    let numbers: Vec<Option<u32>> = version.split('.').map(|number| number.parse().ok()).collect();
    assert!(numbers.len() == 3 && numbers.iter().all(Option::is_some), "{version}");

    let port = kvdb_servers::ports::free(1).unwrap()[0];
    let nobody = (FACTORY.version)(format!("127.0.0.1:{port}"), Options::new().set("timeout", "5s")).await;
    refused(nobody, &ErrorKind::Unavailable, "refused");
}
