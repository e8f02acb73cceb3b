//! Tests how the backend classifies errors that come from a pooler or gateway, or from the server's timeouts.

use kvdb_core::{ErrorKind, Retry};
use kvdb_postgres::SslMode;
use kvdb_servers::{Proxy, Tls};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::*;

/// Starts a gateway that has no server behind it.
async fn gateway(reply: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(&reply).await;
            let _ = stream.shutdown().await;
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    address
}

async fn error_of(fields: &str) -> Error {
    let fields = format!("SFATAL|{fields}||").replace('|', "\0");
    let reply = [b"NE", &u32::try_from(fields.len() + 4).unwrap().to_be_bytes()[..], fields.as_bytes()].concat();
    refused(&[gateway(reply).await], &owner()).await
}

async fn kind_of(fields: &str) -> ErrorKind {
    error_of(fields).await.kind().clone()
}

#[tokio::test]
async fn an_error_of_a_pooler_is_an_outage() {
    for fields in ["C08P01|Mserver conn crashed?", "CXX000|MDbHandler exited", "CP0001|Mno server"] {
        assert_eq!(kind_of(fields).await, ErrorKind::Unavailable, "{fields}");
    }
    assert_eq!(kind_of("CXX001|Minvalid page|RReadBuffer_common").await, ErrorKind::Corrupt);
}

/// Both limits end the session, and only PostgreSQL 17 and later have the first one.
#[tokio::test]
async fn a_transaction_that_runs_into_a_limit_of_the_server_is_a_timeout() {
    for code in ["25P04", "25P03"] {
        let error = error_of(&format!("C{code}|Mterminating connection|RProcessInterrupts")).await;
        assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, Retry::Safe), "{error:?}");
    }
}

/// kvdb's `SET LOCAL` overrides the role's setting, so raising that setting cannot help.
#[tokio::test]
async fn an_idle_transaction_is_not_blamed_on_the_role() {
    let error = error_of("C25P03|Mterminating connection|RProcessInterrupts").await.to_string();
    assert!(error.contains("stalled") && !error.contains("role"), "{error}");
}

#[tokio::test]
async fn a_password_that_a_pooler_refuses_is_no_outage() {
    for fields in ["C08P01|Mpassword authentication failed", "C08P01|MSASL authentication failed", "C28P01|Mno"] {
        assert_eq!(kind_of(fields).await, ErrorKind::Unauthenticated, "{fields}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn another_protocol_is_an_outage_for_an_open_handle() {
    let server = Postgres::start(PostgresSetup::default().tls(Tls::Server)).unwrap();
    let config = with!(owner(), sslmode = Some(SslMode::Require));
    for reply in ["", "HTTP/1.1 502 Bad Gateway\r\n\r\n", "Service Unavailable\n"] {
        let proxy = Proxy::start(server.member(0).unwrap().port()).unwrap();
        let endpoints = [format!("127.0.0.1:{}", proxy.port()), gateway(reply.into()).await];
        let store = PostgresBackend::open(&endpoints, &config).await.unwrap();
        write(&store, "a", "1").await;
        proxy.cut().unwrap();
        for _ in 0..5 {
            let error = store.get(&"a".into(), &Read::default()).await.unwrap_err();
            assert_eq!(error.retry(), Retry::Safe, "{error:?}");
        }
    }
}
