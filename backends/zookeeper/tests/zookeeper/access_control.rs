//! Tests the ACLs of a user's znodes, and TLS certificates.

use super::*;
use kvdb_core::Secret;
use kvdb_servers::Tls;

pub(super) fn user(name: &str, password: &str) -> ZooKeeperConfig {
    with!(ZooKeeperConfig::default(), username = Some(name.to_owned()), password = Some(Secret::new(password)))
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn every_node_of_a_user_is_the_users_alone() {
    let store = open_at(&server().endpoints(), &user("me", "hunter2")).await;
    let prefix = prefix();
    let key = Key::from(format!("{prefix}a/k"));
    drop(written(&store, vec![], put(&key, "secret")).await);
    let (lease, _) = store.grant(Duration::from_secs(30)).await.unwrap();
    let held = Key::from(format!("{prefix}a/held"));
    drop(written(&store, vec![], put_held(&held, "secret", &lease)).await);
    let again = open_at(&server().endpoints(), &user("me", "hunter2")).await;
    assert_eq!(get(&again, &key).await.unwrap().value, "secret");
    let feed = again.watch(&WatchSpec::new(KeyRange::prefix(prefix.as_bytes()), None, false)).await;
    assert!(feed.is_ok());
    for config in [user("me", "wrong"), user("you", "hunter2"), ZooKeeperConfig::default()] {
        let other = open_at(&server().endpoints(), &config).await;
        for key in [&key, &held] {
            let error = other.get(key, &Read::default()).await.unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::PermissionDenied);
            let shown = format!("{error:?} {error} {other:?}");
            assert!(!shown.contains("hunter2") && !shown.contains("wrong"), "{shown}");
        }
        let range = KeyRange::prefix(prefix.as_bytes());
        let listed = other.list(&range, &Scan::default()).next().await.unwrap();
        assert_eq!(*listed.unwrap_err().kind(), ErrorKind::PermissionDenied);
        for ops in [vec![put(&key, "x")], vec![delete(&key)], vec![put(&Key::from(format!("{prefix}new")), "x")]] {
            let refused = other.commit(&Batch { guards: vec![], ops }).await;
            assert_eq!(*refused.unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
        assert_eq!(
            kind(other.watch(&WatchSpec::new(range, None, false))).await,
            ErrorKind::PermissionDenied,
            "a watch without the right to read"
        );
    }
    // A client without a user may not even read the directory and the generation nodes.
    let stranger = stranger().await;
    let root = format!("/{}", prefix.trim_end_matches('/'));
    for path in [&root, &format!("{root}/a"), &format!("{root}/_kvdb"), &format!("{root}/_kvdb/gen")] {
        assert_eq!(stranger.get_children(path).await.unwrap_err(), zookeeper::Error::NoAuth, "{path}");
    }
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_key_that_was_refused_does_not_keep_its_lease_alive() {
    let (me, you) = (user("me", "hunter2"), user("you", "hunter3"));
    let (me, you) = (open_at(&server().endpoints(), &me).await, open_at(&server().endpoints(), &you).await);
    let (theirs, ours) = (Key::from(format!("{}k", prefix())), Key::from(format!("{}k", prefix())));
    drop(written(&me, vec![], put(&theirs, "1")).await);
    let (lease, _) = you.grant(Duration::from_secs(30)).await.unwrap();
    drop(written(&you, vec![], put_held(&ours, "1", &lease)).await);
    let refused = you.commit(&Batch { guards: vec![], ops: vec![put_held(&theirs, "x", &lease)] }).await;
    assert_eq!(*refused.unwrap_err().kind(), ErrorKind::PermissionDenied);
    tokio::time::timeout(SOON, you.revoke(&lease)).await.expect("a revocation in time").unwrap();
    assert_eq!((get(&you, &ours).await, get(&me, &theirs).await.unwrap().value.as_ref()), (None, &b"1"[..]));
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn certificates_are_asked_for_and_shown() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().tls(Tls::Mutual)).unwrap();
    let (certs, endpoints) = (own.certs().unwrap(), own.endpoints());
    let client = certs.client_files();
    let with = |ca, files: Option<kvdb_servers::CertFiles>| {
        with!(
            patient(),
            ca_file = Some(ca),
            cert_file = files.as_ref().map(|files| files.cert.clone()),
            cert_key_file = files.map(|files| files.key)
        )
    };
    let store = open_at(&endpoints, &with(certs.ca(), Some(client.clone()))).await;
    let key = Key::from("d/k");
    drop(written(&store, vec![], put(&key, "1")).await);
    let (lease, _) = store.grant(Duration::from_secs(10)).await.unwrap();
    drop(written(&store, vec![], put_held(&key, "2", &lease)).await);
    let kvdb_core::AdminReply::Members(members) =
        store.admin(&kvdb_core::AdminRequest::ListMembers { within: Some(SOON) }).await.unwrap()
    else {
        panic!("no members")
    };
    assert!(members.values().all(|member| member.healthy && member.leader), "{members:?}");
    for (what, config) in [
        ("a server of another authority", with(certs.foreign_ca(), Some(client.clone()))),
        ("no certificate", with(certs.ca(), None)),
        ("an expired certificate", with(certs.ca(), Some(certs.expired_client()))),
        ("a certificate of another authority", with(certs.ca(), Some(certs.foreign_client()))),
    ] {
        let error = ZooKeeperBackend::open(&endpoints, &config).await.unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::Unauthenticated, "{what}: {error:?}");
    }
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_server_whose_certificate_has_expired_is_refused() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().tls(Tls::Server).expired_server()).unwrap();
    let config = with!(patient(), ca_file = Some(own.certs().unwrap().ca()));
    let error = ZooKeeperBackend::open(&own.endpoints(), &config).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Unauthenticated, "{error:?}");
}

/// The address that the process of the next test gets from the test itself.
const ADDRESS: &str = "KVDB_TEST_ZOOKEEPER_WITH_TLS";

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn without_ca_file_the_authorities_of_the_system_are_trusted() {
    if let Ok(address) = std::env::var(ADDRESS) {
        let store = open_at(&[address], &patient()).await;
        drop(written(&store, vec![], put(&Key::from("d/k"), "1")).await);
        return;
    }
    let own = ZooKeeper::start(ZooKeeperSetup::default().tls(Tls::Server)).unwrap();
    let error = ZooKeeperBackend::open(&own.endpoints(), &patient()).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Unauthenticated, "{error:?}");
    // The environment of a process decides which authorities it trusts, so this needs another process.
    let trusting = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "access_control::without_ca_file_the_authorities_of_the_system_are_trusted"])
        .env(ADDRESS, &own.endpoints()[0])
        .env("SSL_CERT_FILE", own.certs().unwrap().ca())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&trusting.stdout);
    assert!(trusting.status.success() && said.contains("1 passed"), "{said}");
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn renewed_certificates_are_used_after_the_connection_breaks() {
    // Each server has its own CA, so neither side of the new one accepts the old files.
    let [old, new] = [0, 1].map(|_| ZooKeeper::start(ZooKeeperSetup::default().tls(Tls::Mutual)).unwrap());
    let directory = tempfile::tempdir().unwrap();
    let install = |server: &ZooKeeper| {
        let copy = |from, name| Some(directory.path().join(name)).inspect(|to| _ = std::fs::copy(from, to).unwrap());
        let certs = server.certs().unwrap();
        with!(
            ZooKeeperConfig::default(),
            ca_file = copy(certs.ca(), "ca"),
            cert_file = copy(certs.client_files().cert, "cert"),
            cert_key_file = copy(certs.client_files().key, "key"),
            dial_timeout = SOON / 3,
            session_timeout = SOON * 2 / 3
        )
    };
    let proxy = Proxy::start(old.member(0).unwrap().port()).unwrap();
    let store = open_at(&[format!("https://127.0.0.1:{}", proxy.port())], &install(&old)).await;
    get(&store, &"k".into()).await;
    install(&new);
    proxy.redirect(new.member(0).unwrap().port());
    until("the store replies", async || store.get(&"k".into(), &Read::default()).await.is_ok()).await;

    let plain = open_at(&[format!("127.0.0.1:{}", proxy.port())], &patient()).await;
    let error = plain.get(&"k".into(), &Read::default()).await.unwrap_err();
    assert!(error.message().contains("zk+https"), "{error}");
}
