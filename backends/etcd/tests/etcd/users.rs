//! Tests password authentication, and the renewal of expired or invalidated auth tokens.

use std::time::{Duration, Instant};

use kvdb_core::{ErrorKind, Kvdb, KvdbExt, Options, Secret};
use kvdb_servers::{CertFiles, Certs, Etcd, EtcdSetup, ROOT, Tls};
use tokio::time::timeout;

use crate::helpers::long_timeouts::{backend, open};
use crate::helpers::{LIMIT, ctl, next_value, refused, start, text};

fn root() -> Options {
    Options::new().username(ROOT.0).password(&Secret::new(ROOT.1))
}

fn with_jwt() -> (Etcd, Certs) {
    // A token of this kind contains the revision of the users at its creation.
    let certs = Certs::new("root").unwrap();
    let CertFiles { cert, key } = certs.client_files();
    let token = format!("jwt,pub-key={},priv-key={},sign-method=ES256,ttl=10m", text(cert), text(key));
    let etcd = start(EtcdSetup::default().auth().extra_args([format!("--auth-token={token}")]));
    (etcd, certs)
}

fn authentications(etcd: &Etcd) -> f64 {
    let labels = [("grpc_method", "Authenticate")];
    etcd.members().iter().map(|member| member.metric_sum("grpc_server_handled_total", &labels).unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn connecting_checks_the_user_and_the_password() {
    let etcd = start(EtcdSetup::default().auth());
    open(&etcd.endpoints(), root()).await.unwrap().put("a", "1").await.unwrap();

    let wrong = Options::new().username(ROOT.0).password(&Secret::new("hunter2"));
    let error = refused(open(&etcd.endpoints(), wrong).await, &ErrorKind::Unauthenticated, "wrong user or password");
    assert!(!format!("{error} {error:?}").contains("hunter2"));
    let nobody = Options::new().username("nobody").password(&Secret::new(ROOT.1));
    refused(open(&etcd.endpoints(), nobody).await, &ErrorKind::Unauthenticated, "wrong user or password");

    let kv = open(&etcd.endpoints(), Options::new()).await.unwrap();
    refused(kv.get("a").await, &ErrorKind::Unauthenticated, "set `username` and `password`");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_user_works_while_authentication_is_switched_on_and_off() {
    let etcd = start(EtcdSetup::default());
    let (writer, watcher) =
        (open(&etcd.endpoints(), root()).await.unwrap(), open(&etcd.endpoints(), root()).await.unwrap());
    for (key, step) in [("a", "user add root:rootpw"), ("b", "auth enable"), ("c", "--user=root:rootpw auth disable")] {
        ctl(&etcd, step);
        let mut watch = watcher.watch_key(key).await.unwrap();
        writer.put(key, "1").await.unwrap();
        assert_eq!(next_value(&mut watch).await, "1");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn the_password_file_is_read_again_after_a_refusal() {
    let (etcd, file) = (start(EtcdSetup::default().auth()), tempfile::NamedTempFile::new().unwrap());
    ctl(&etcd, "user add me:first");
    ctl(&etcd, "user grant-role me root");
    std::fs::write(&file, "first").unwrap();
    let kv = open(
        &etcd.endpoints(),
        Options::new().username("me").set("password_file", text(&file)).read_password_file().unwrap(),
    )
    .await
    .unwrap();
    for step in ["user delete me", "user add me:second", "user grant-role me root"] {
        ctl(&etcd, step);
    }
    refused(kv.put("a", "1").await, &ErrorKind::Unauthenticated, "wrong user or password");
    std::fs::write(&file, "second").unwrap();
    kv.put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn streams_renew_a_token_from_before_users_were_changed() {
    let (etcd, _keys) = with_jwt();
    let (kv, store) =
        (open(&etcd.endpoints(), root()).await.unwrap(), backend(&etcd.endpoints(), root()).await.unwrap());
    let mut watch = kv.watch_key("a").await.unwrap();
    let (lease, ttl) = store.grant(Duration::from_secs(600)).await.unwrap();
    ctl(&etcd, &format!("put leased 1 --lease={:x}", lease.number().unwrap()));
    ctl(&etcd, "user add other:otherpw");
    assert_eq!(store.keep_alive(&lease).await.unwrap(), ttl);
    etcd.restart().unwrap();
    ctl(&etcd, "put app/a 1");
    assert_eq!(next_value(&mut watch).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn with_a_user_a_dead_cluster_is_unavailable_when_the_time_is_over() {
    let port = kvdb_servers::ports::free(1).unwrap()[0];
    let endpoints = [format!("127.0.0.1:{port}")];
    let connecting = timeout(LIMIT, crate::helpers::backend(&endpoints, root().set("timeout", "5s"))).await.unwrap();
    refused(connecting, &ErrorKind::Unavailable, "refused");

    let etcd = start(EtcdSetup::default().auth());
    etcd.member(0).unwrap().pause().unwrap();
    let connecting =
        timeout(LIMIT, crate::helpers::backend(&etcd.endpoints(), root().set("timeout", "500ms"))).await.unwrap();
    refused(connecting, &ErrorKind::Timeout, "500ms");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_token_that_ran_out_is_renewed_once_for_all_and_watches_live_on() {
    let etcd = start(EtcdSetup::default().auth().token_ttl(Duration::from_secs(1)));
    let kv = open(&etcd.endpoints(), root()).await.unwrap();
    kv.put("a", "0").await.unwrap();
    let mut watch = kv.watch_key("a").await.unwrap();
    // etcd checks tokens once a second.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let (began, before) = (Instant::now(), authentications(&etcd));
    let calls: Vec<_> = (0..64)
        .map(|_| {
            let kv = kv.clone();
            tokio::spawn(async move { kv.get("a").await })
        })
        .collect();
    for call in calls {
        assert!(call.await.unwrap().unwrap().is_some());
    }
    let renewed = authentications(&etcd) - before;
    // If the calls take longer than the lifetime of a token, the next token expires too.
    let most = 1.0 + began.elapsed().as_secs_f64();
    assert!((1.0..=most).contains(&renewed), "{renewed} authentications");
    kv.put("a", "1").await.unwrap();
    assert!(timeout(LIMIT, watch.next()).await.unwrap().unwrap().is_ok());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_token_that_ran_out_is_renewed_with_tls_too() {
    let etcd = start(EtcdSetup::default().auth().tls(Tls::Server).token_ttl(Duration::from_secs(1)));
    let kv = open(&etcd.endpoints(), root().set("ca_file", text(etcd.certs().unwrap().ca()))).await.unwrap();
    kv.put("a", "0").await.unwrap();
    // etcd checks tokens once a second.
    tokio::time::sleep(Duration::from_secs(4)).await;
    kv.put("a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn a_token_from_before_users_were_changed_is_renewed() {
    let (etcd, _keys) = with_jwt();
    let kv = open(&etcd.endpoints(), root()).await.unwrap();
    kv.put("a", "1").await.unwrap();
    assert!(etcd.etcdctl(["user", "add", "other:otherpw"]).unwrap().status.success());
    let before = authentications(&etcd);
    kv.put("a", "2").await.unwrap();
    let renewed = authentications(&etcd) - before;
    assert!((renewed - 1.0).abs() < f64::EPSILON, "{renewed} authentications");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn no_password_is_shown() {
    let etcd = start(EtcdSetup::default().auth());
    let kv = open(&etcd.endpoints(), root()).await.unwrap();
    let store = backend(&etcd.endpoints(), root()).await.unwrap();
    let config: kvdb_etcd::EtcdConfig = root().backend_config().unwrap();
    for shown in [format!("{kv:?}"), format!("{store:?}"), format!("{:?}", kv.info()), format!("{config:?}")] {
        assert!(!shown.contains(ROOT.1), "{shown}");
    }
}
