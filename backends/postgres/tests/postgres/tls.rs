//! Tests each `sslmode`, and authentication with a client certificate.

use kvdb_core::ErrorKind;
use kvdb_postgres::{ChannelBinding, SslMode};
use kvdb_servers::Tls;

use super::*;

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn each_sslmode_checks_what_it_says() {
    let server = Postgres::start(PostgresSetup::default().tls(Tls::Server).auth()).unwrap();
    let (config, certs) = (owner(), server.certs().unwrap());
    let ca = Some(certs.ca());
    let with = |sslmode: SslMode| with!(config.clone(), sslmode = Some(sslmode));
    for good in [
        config.clone(),
        with(SslMode::Prefer),
        with(SslMode::Require),
        with!(with(SslMode::Require), channel_binding = ChannelBinding::Require),
        with!(config.clone(), ca_file = ca.clone()),
        with!(with(SslMode::VerifyFull), ca_file = ca.clone()),
        with!(with(SslMode::VerifyCa), ca_file = ca.clone(), server_name = Some("elsewhere".to_owned())),
    ] {
        let store = open(&server, &good).await;
        store.get(&Key::from("a"), &Read::default()).await.unwrap_or_else(|error| panic!("{good:?}: {error:?}"));
    }
    for (bad, says) in [
        (with(SslMode::Disable), "`sslmode`"),
        (with(SslMode::VerifyFull), "`ca_file`"),
        (with!(with(SslMode::VerifyCa), ca_file = Some(certs.foreign_ca())), "`ca_file`"),
        (with!(config.clone(), ca_file = ca, server_name = Some("elsewhere".to_owned())), "`server_name`"),
    ] {
        let error = refused(&server.endpoints(), &bad).await;
        assert_eq!(*error.kind(), ErrorKind::Unauthenticated, "{bad:?}: {error:?}");
        assert!(error.to_string().contains(says), "{bad:?}: {error}");
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_server_without_tls_is_used_in_plain_text_unless_tls_is_required() {
    let config = owner();
    write(&open(server(), &config).await, "a", "1").await;
    let error = refused(&server().endpoints(), &with!(config, sslmode = Some(SslMode::Require))).await;
    assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
    assert!(error.to_string().contains("sslmode=disable"), "{error}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_certificate_can_be_the_login() {
    let server = Postgres::start(PostgresSetup::default().tls(Tls::Mutual)).unwrap();
    let (config, certs) = (with!(owner(), password = None), server.certs().unwrap());
    let client = certs.client_files();
    let shown = with!(
        config.clone(),
        ca_file = Some(certs.ca()),
        cert_file = Some(client.cert),
        cert_key_file = Some(client.key)
    );
    write(&open(&server, &shown).await, "a", "1").await;
    let error = refused(&server.endpoints(), &with!(config, ca_file = Some(certs.ca()))).await;
    assert_eq!(*error.kind(), ErrorKind::Unauthenticated, "{error:?}");
}
