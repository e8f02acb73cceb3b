//! Tests a directory that two users write, while only one of them may use the generation nodes.

use kvdb_core::KvdbExt;
use zookeeper::{Acls, CreateMode, Permission};

use super::peer::{anyone, create, own_logins, set_acl_of_tree, tree};
use super::relay::Relay;
use super::shared_server::{client_of, stock};
use super::*;

fn ann() -> Options {
    patient_options().set("username", "ann").set("password", "pw")
}

/// Returns a top-level name in which others have `rights`. Everybody may write its directory `shared`, but its generation
/// nodes, including the one of `shared/k`, are private to ann.
async fn apps_with_private_generations(rights: Permission) -> String {
    let apps = new_domain();
    let operator = client_of("ann").await;
    create(&operator, &format!("/{apps}"), &[own_logins(), anyone(rights)]).await;
    create(&operator, &format!("/{apps}/shared"), &[anyone(Permission::ALL)]).await;
    let kv = handle_at(&stock().endpoints(), &apps, ann()).await;
    kv.put("shared/k", "").await.unwrap();
    kv.delete("shared/k").await.unwrap();
    set_acl_of_tree(&operator, &format!("/{apps}/_kvdb"), &[own_logins()]).await;
    apps
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_condition_notices_that_a_user_without_generation_nodes_recreated_the_key() {
    const STALE: &str = "written for the old key";
    for rights in [Permission::ALL, Permission::READ] {
        let apps = apps_with_private_generations(rights).await;
        let path = format!("/{apps}/shared/k=");
        let bob = client_of("bob").await;
        let open = CreateMode::Persistent.with_acls(Acls::anyone_all());
        bob.create(&path, b"old", &open).await.unwrap();
        let relay = Relay::to(stock());
        let kv = handle_at(&[relay.endpoint()], &apps, ann()).await;
        relay.before(STALE, async move {
            bob.delete(&path, None).await.unwrap();
            bob.create(&path, b"new", &open).await.unwrap();
        });
        let outcome = kv.put("shared/k", STALE).if_value("old").await;
        assert_eq!(kv.get("shared/k").await.unwrap().unwrap().value, "new", "others have {rights} at the top");
        assert_eq!(*outcome.unwrap_err().kind(), ErrorKind::ValueMismatch);
    }
}

/// Processes of kvdb 0.1.14 trust any generation node that they may use.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn creates_and_deletes_update_a_generation_node_that_others_may_not_write() {
    let apps = apps_with_private_generations(Permission::ALL).await;
    let operator = client_of("ann").await;
    let last_update = async || {
        let mut newest = 0;
        for path in tree(&operator, &format!("/{apps}/_kvdb/gen")).await {
            newest = newest.max(operator.check_stat(&path).await.unwrap().unwrap().mzxid);
        }
        Revision::new(newest.cast_unsigned())
    };
    let kv = handle_at(&stock().endpoints(), &apps, ann()).await;
    assert_eq!(kv.create("shared/k", "1").await.unwrap().modified_index, last_update().await);
    assert_eq!(kv.delete("shared/k").await.unwrap().modified_index, last_update().await);
    assert_eq!(kv.put("shared/k", "2").await.unwrap().modified_index, last_update().await);
}
