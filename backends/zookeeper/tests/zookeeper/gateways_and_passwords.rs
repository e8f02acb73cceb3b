//! Tests a gateway that replies in place of the server, and a password that is rotated while a handle is open.

use kvdb_core::{Options, Retry};
use kvdb_servers::Tls;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use zookeeper::Acls;

use super::*;

/// Starts a gateway that has no server behind it.
async fn gateway(reply: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(reply).await?;
                stream.shutdown().await?;
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
            });
        }
    });
    address
}

const BAD_GATEWAY: &[u8] = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn the_reply_of_a_gateway_sets_no_limits() {
    let store = open_at(&[gateway(BAD_GATEWAY).await], &ZooKeeperConfig::default()).await;
    assert!(!store.limits().ttl_known, "{:?}", store.limits());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_reply_of_a_gateway_is_an_outage_for_an_open_handle() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().tls(Tls::Server)).unwrap();
    let config = with!(patient(), ca_file = Some(own.certs().unwrap().ca()));
    for store in [open_at(&own.endpoints(), &config).await, open().await] {
        get(&store, &"k".into()).await;
        for reply in [b"", BAD_GATEWAY, &[0xff; 64]] {
            store.admin(&kvdb_core::AdminRequest::SetEndpoints(vec![gateway(reply).await])).await.unwrap();
            let read = store.get(&"k".into(), &Read::default()).await.unwrap_err();
            for error in [read, store.grant(SOON).await.unwrap_err()] {
                assert_eq!(error.retry(), Retry::Safe, "{error:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_password_file_is_read_again_after_a_refusal() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "old").unwrap();
    let options = Options::new().username("ann").set("password_file", file.path().display());
    let connect = kvdb_zookeeper::FACTORY.connect;
    let store = connect(server().endpoints(), options.read_password_file().unwrap()).await.unwrap();
    let (lease, _) = repeated(|| store.grant(SOON)).await.unwrap();
    let (operator, domain) = (stranger().await, prefix().replace('/', ""));
    operator.auth("digest", b"ann:new").await.unwrap();
    let private = zookeeper::CreateMode::Persistent.with_acls(Acls::creator_all());
    operator.create(&format!("/{domain}"), b"", &private).await.unwrap();
    let key = Key::from(format!("{domain}/k"));
    let batch = Batch { guards: vec![], ops: vec![put_held(&key, "1", &lease)] };
    assert_eq!(kind(try_commit(&*store, &batch)).await, ErrorKind::PermissionDenied);
    std::fs::write(&file, "new\n").unwrap();
    drop(try_commit(&*store, &batch).await.unwrap());
    assert_eq!(get(&*store, &key).await.unwrap().value, "1");
    assert_eq!(operator.get_data(&format!("/{key}=")).await.unwrap().0, b"1");
    // Another TTL opens a new session.
    let (lease, _) = repeated(|| store.grant(SOON / 2)).await.unwrap();
    drop(commit(&*store, vec![], vec![put_held(&key, "2", &lease)]).await);
}
