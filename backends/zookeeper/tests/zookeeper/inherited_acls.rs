//! Tests that a new znode is no more open than its parent, and that kvdb keeps the ACLs that an operator has set.

use kvdb_core::KvdbExt;
use zookeeper::{Acl, Acls, AuthId, CreateMode, Permission};

use super::peer::{acl_if_present, acl_of, anyone, create, own_logins, peer_at, tree};
use super::shared_server::{client_of, stock};
use super::*;

/// The address from which the tests connect.
const HERE: &str = "127.0.0.1";

fn ip(address: &str, rights: Permission) -> Acl {
    Acl::new(rights, AuthId::new("ip", address))
}

/// Returns an ACL that admits the tests, and that `reader` tells apart from other such ACLs.
fn restricted(reader: u8) -> [Acl; 2] {
    [ip(HERE, Permission::ALL), ip(&format!("127.0.1.{reader}"), Permission::READ)]
}

fn cdrw() -> Permission {
    Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE
}

async fn operator() -> Client {
    client_of("admin").await
}

/// Creates a top-level znode, and returns its name.
async fn top_level(operator: &Client, acl: &[Acl]) -> String {
    let name = new_domain();
    create(operator, &format!("/{name}"), acl).await;
    name
}

async fn anonymous(domain: &str) -> Handle {
    handle_at(&stock().endpoints(), domain, patient_options()).await
}

async fn assert_tree_has(operator: &Client, root: &str, acl: &[Acl]) {
    for path in tree(operator, root).await {
        if let Some(found) = acl_if_present(operator, &path).await {
            assert_eq!(found, acl, "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn keys_parents_waiters_and_generation_nodes_inherit_the_acl_above_them() {
    let operator = operator().await;
    let acl = [ip(HERE, Permission::ALL), ip("127.0.0.2", Permission::ALL)];
    for layout in ["native", "plain"] {
        let apps = top_level(&operator, &acl).await;
        let kv = handle_at(&stock().endpoints(), &format!("{apps}/ann"), patient_options().set("layout", layout)).await;
        kv.put("a/b/k", "1").await.unwrap();
        kv.create("c/k", "1").await.unwrap();
        let _lock = kv.lock("job").ttl(SOON).await.unwrap();
        let root = format!("/{apps}");
        let paths = tree(&operator, &root).await;
        for part in ["/ann/a/b/k", "/ann/_kvdb/lock/job/", "/_kvdb/gen/"] {
            assert!(paths.iter().any(|path| path.contains(part)), "{layout} has no {part}: {paths:?}");
        }
        assert_tree_has(&operator, &root, &acl).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn each_key_of_a_batch_inherits_from_its_nearest_ancestor() {
    let operator = operator().await;
    let apps = top_level(&operator, &[anyone(Permission::ALL)]).await;
    for n in [1, 2] {
        create(&operator, &format!("/{apps}/{n}"), &restricted(n)).await;
    }
    let store = open_at(&stock().endpoints(), &patient()).await;
    let puts = ["1/k", "2/d/k"].map(|name| put(&format!("{apps}/{name}").into(), "1"));
    assert_ne!(commit(&store, vec![], puts.into()).await, Outcome::Conflict);
    for n in [1, 2] {
        assert_tree_has(&operator, &format!("/{apps}/{n}"), &restricted(n)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_client_without_the_certificate_cannot_use_a_key_below_an_x509_acl() {
    // The server also has a port without TLS.
    let settings = secure_server().member(0).unwrap().word("conf").unwrap();
    let port = settings.lines().find_map(|line| line.strip_prefix("clientPort=")).unwrap();
    let intruder = peer_at(&format!("127.0.0.1:{port}")).await;
    let operator = peer_at(&format!("127.0.0.1:{port}")).await;
    let (name, password) = ZooKeeper::SUPER;
    operator.auth("digest", format!("{name}:{password}").as_bytes()).await.unwrap();
    let acl = [Acl::new(Permission::ALL, AuthId::new("x509", "CN=kvdb-client"))];
    let app = top_level(&operator, &acl).await;

    let kv = handle_at(&secure_server().endpoints(), &app, with_certificates(patient_options())).await;
    kv.put("d/k", "secret").await.unwrap();
    let path = format!("/{app}/d/k=");
    assert_eq!(intruder.get_data(&path).await.unwrap_err(), zookeeper::Error::NoAuth);
    assert_eq!(intruder.set_data(&path, b"forged", None).await.unwrap_err(), zookeeper::Error::NoAuth);
    assert_tree_has(&operator, &format!("/{app}"), &acl).await;
    assert_eq!(kv.get("d/k").await.unwrap().unwrap().value, "secret");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_next_key_inherits_an_acl_that_was_changed_while_the_handle_is_open() {
    let operator = operator().await;
    let app = top_level(&operator, &[anyone(Permission::ALL)]).await;
    let kv = anonymous(&app).await;
    kv.put("d/first", "1").await.unwrap();
    let directory = format!("/{app}/d");
    let writes = [("put", "k1"), ("create", "k2"), ("put", "a/k"), ("create", "b/k")];
    for ((verb, name), n) in writes.into_iter().zip(1..) {
        let key = format!("d/{name}");
        operator.set_acl(&directory, &restricted(n), None).await.unwrap();
        match verb {
            "put" => kv.put(&key, "1").await.unwrap(),
            _ => kv.create(&key, "1").await.unwrap(),
        };
        assert_eq!(acl_of(&operator, &format!("/{app}/{key}=")).await, restricted(n), "{verb} {key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_next_waiter_inherits_an_acl_that_was_changed_while_the_handle_is_open() {
    let operator = operator().await;
    let app = top_level(&operator, &[anyone(Permission::ALL)]).await;
    let kv = anonymous(&app).await;
    // A waiter that has to create a generation node or a parent rereads the ACLs anyway, so all of them are created beforehand.
    kv.put_many((0..1_000).map(|number| (number.to_string(), ""))).await.unwrap();
    let queue = format!("/{app}/_kvdb/lock/job/_kvdb");
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    operator.mkdir(&format!("{queue}/void"), &persistent).await.unwrap();
    kv.lock("job").await.unwrap().release().await.unwrap();
    for n in [1, 2] {
        operator.set_acl(&queue, &restricted(n), None).await.unwrap();
        let held = kv.lock("job").await.unwrap();
        let children = operator.list_children(&queue).await.unwrap();
        let waiter = children.iter().find(|name| name.ends_with('=')).unwrap();
        assert_eq!(acl_of(&operator, &format!("{queue}/{waiter}")).await, restricted(n));
        held.release().await.unwrap();
    }
}

/// A client without the permission `a` reads the digest as `admin:x`, which would be nobody's identity.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_masked_digest_is_not_inherited() {
    let operator = operator().await;
    let app = top_level(&operator, &[own_logins(), ip(HERE, cdrw())]).await;
    anonymous(&app).await.put("d/k", "1").await.unwrap();
    assert_tree_has(&operator, &format!("/{app}/d"), &[ip(HERE, Permission::ALL)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_client_that_cannot_correct_an_acl_never_uses_a_cached_one() {
    let operator = operator().await;
    let administrator = Acl::new(Permission::ADMIN, AuthId::new("ip", HERE));
    let app = top_level(&operator, &[anyone(cdrw()), administrator]).await;
    let kv = anonymous(&app).await;
    kv.create("before", "1").await.unwrap();
    let narrow = [ip(HERE, cdrw())];
    operator.set_acl(&format!("/{app}"), &narrow, None).await.unwrap();
    kv.create("after", "1").await.unwrap();
    assert_eq!(acl_of(&operator, &format!("/{app}/after=")).await, narrow);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn those_who_may_only_create_get_all_they_need_on_their_new_znodes() {
    let operator = operator().await;
    let app = top_level(&operator, &[own_logins(), anyone(Permission::CREATE | Permission::READ)]).await;
    let kv = anonymous(&app).await;
    for key in ["k", "d/k"] {
        kv.put(key, "1").await.unwrap();
        kv.put(key, "2").if_value("1").await.unwrap();
        assert_eq!(kv.get(key).await.unwrap().unwrap().value, "2");
    }
    for znode in ["k=", "d"] {
        assert_tree_has(&operator, &format!("/{app}/{znode}"), &[anyone(Permission::ALL)]).await;
    }
    kv.delete("d/k").await.unwrap();
    kv.lock("job").await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_new_znode_has_no_more_readers_than_its_parent() {
    let operator = operator().await;
    let create_and_read = Permission::CREATE | Permission::READ;
    let others = [anyone(Permission::CREATE), ip("10.0.0.1", create_and_read)];
    let app = top_level(&operator, &[&others[..], &[ip(HERE, create_and_read)]].concat()).await;
    anonymous(&app).await.put("k", "secret").await.unwrap();
    let [anyone, _] = others;
    let expected = [ip("10.0.0.1", cdrw()), ip(HERE, cdrw()), anyone.clone()];
    assert_eq!(acl_of(&operator, &format!("/{app}/k=")).await, expected);

    let app = top_level(&operator, &[anyone, ip(HERE, Permission::READ)]).await;
    assert_eq!(anonymous(&app).await.put("k", "secret").await.unwrap_err(), ErrorKind::PermissionDenied);
}

/// A znode cannot become ephemeral, so kvdb deletes it and creates it again.
async fn a_leased_put_keeps_the_acl(config: &ZooKeeperConfig, operator: &Client, owner: Acl) {
    let store = open_at(&stock().endpoints(), config).await;
    let key = Key::from(format!("{}k", prefix()));
    let path = format!("/{key}=");
    drop(written(&store, vec![], put(&key, "1")).await);
    operator.set_acl(&path, &[owner, ip("127.0.1.1", Permission::READ)], None).await.unwrap();
    let acl = acl_of(operator, &path).await;
    let (lease, _) = repeated(|| store.grant(SOON)).await.unwrap();
    for (op, is_ephemeral) in [(put_held(&key, "2", &lease), true), (put(&key, "3"), false)] {
        drop(written(&store, vec![], op).await);
        assert_eq!(operator.check_stat(&path).await.unwrap().unwrap().ephemeral_owner != 0, is_ephemeral);
        assert_eq!(acl_of(operator, &path).await, acl, "ephemeral: {is_ephemeral}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_key_keeps_its_acl_when_it_gains_or_loses_a_lease_without_a_login() {
    a_leased_put_keeps_the_acl(&patient(), &operator().await, ip(HERE, Permission::ALL)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_key_keeps_its_acl_when_it_gains_or_loses_a_lease_with_a_login() {
    a_leased_put_keeps_the_acl(&access_control::user("ann", "pw"), &client_of("ann").await, own_logins()).await;
}

async fn create_container_with_child(operator: &Client, path: &str) {
    operator.create(path, b"", &CreateMode::Container.with_acls(Acls::anyone_all())).await.unwrap();
    create(operator, &format!("{path}/child"), &[anyone(Permission::ALL)]).await;
}

async fn until_removed(operator: &Client, path: &str) {
    until("the server removes a container", async || operator.check_stat(path).await.unwrap().is_none()).await;
}

/// Waits until the server has removed every container that is empty now.
async fn until_containers_are_removed(operator: &Client) {
    // The pass that removes the first container is over when another pass removes the second.
    for _ in 0..2 {
        let path = format!("/{}", new_domain());
        create_container_with_child(operator, &path).await;
        operator.delete(&format!("{path}/child"), None).await.unwrap();
        until_removed(operator, &path).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn an_empty_domain_keeps_its_znode_and_acl_while_deeper_parents_are_removed() {
    let operator = operator().await;
    let domain = format!("{}/ann", new_domain());
    let path = format!("/{domain}");
    let kv = anonymous(&domain).await;
    kv.put("d/k", "1").await.unwrap();
    operator.set_acl(&path, &restricted(1), None).await.unwrap();
    kv.delete("d/k").await.unwrap();
    until_removed(&operator, &format!("{path}/d")).await;
    until_containers_are_removed(&operator).await;
    assert_eq!(acl_of(&operator, &path).await, restricted(1));
    kv.put("d/k", "2").await.unwrap();
    assert_tree_has(&operator, &path, &restricted(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_domain_that_is_a_container_stays_one() {
    let operator = operator().await;
    let domain = format!("{}/ann", top_level(&operator, &[anyone(Permission::ALL)]).await);
    let path = format!("/{domain}");
    create_container_with_child(&operator, &path).await;
    let created = async || operator.check_stat(&path).await.unwrap().unwrap().czxid;
    let before = created().await;
    let kv = anonymous(&domain).await;
    kv.put("k", "1").await.unwrap();
    kv.delete("k").await.unwrap();
    assert_eq!(created().await, before);
    operator.delete(&format!("{path}/child"), None).await.unwrap();
    until_removed(&operator, &path).await;
}
