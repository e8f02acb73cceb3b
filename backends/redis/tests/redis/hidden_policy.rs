//! Tests a server whose eviction policy kvdb cannot read.

use kvdb_test_helpers::warnings;

use super::hosted_servers::{editing, overwrite};
use super::*;

fn without_info() -> Server {
    Server::start(&[&format!("user app on >{} ~kvdb:* +@all -@dangerous", server::PASSWORD)])
}

fn unvouched() -> Options {
    as_user(plain()).without("assume_no_eviction")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn no_store_is_created_unless_an_option_vouches_for_the_policy() {
    let denying = without_info();
    let hiding = Server::start(&[]);
    hiding.add_user("");
    let proxy = editing(&hiding, |reply| overwrite(reply, "maxmemory_p", b"x"));
    let hidden = proxy.endpoint();
    for (server, endpoint) in [(&denying, &denying.endpoint), (&hiding, &hidden)] {
        let lazy = open(endpoint, &unvouched().set("create", "on-write")).await.unwrap();
        assert_eq!(read(&lazy, "a").await.unwrap(), None);
        for error in [write(&lazy, "a", "1").await.unwrap_err(), refused(endpoint, &unvouched()).await] {
            assert_eq!(error, ErrorKind::InvalidConfig);
            assert_says(&error, "`+info`");
            assert_says(&error, "`assume_no_eviction=true`");
        }
        assert_eq!(server.ask::<u64>("DBSIZE"), 0);
        connect(endpoint, &unvouched().set("assume_no_eviction", true)).await.put("a", "1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_option_does_not_overrule_a_policy_that_is_visible() {
    let server = Server::start(&["maxmemory 100mb", "maxmemory-policy allkeys-lru"]);
    assert_says(&refused(&server.endpoint, &plain().set("assume_no_eviction", true)).await, "allkeys-lru");
    assert_says(&refused(&server.endpoint, &plain().set("assume_no_eviction", "maybe")).await, "assume_no_eviction");
}

/// On one thread, so that the test sees only its own warnings.
#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn an_existing_store_opens_with_a_warning_and_is_created_again_after_an_empty_restart() {
    warnings::collect();
    let server = without_info();
    for options in [plain(), as_user(plain())] {
        connect(&server.endpoint, &options).await.put("a", "1").await.unwrap();
    }
    assert_eq!(warnings::take(&["`+info`"]), 0);
    let kv = connect(&server.endpoint, &unvouched()).await;
    assert_eq!(value(&kv, "a").await.unwrap(), "1");
    server.run("CLIENT KILL USER app");
    assert_eq!(value(&kv, "a").await.unwrap(), "1");
    assert_eq!(warnings::take(&["`+info`"]), 1);

    server.member.restart().unwrap();
    assert_eq!(value(&kv, "a").await, None);
    kv.put("a", "2").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_advised_permissions_reveal_the_policy() {
    let server = Server::start(&[]);
    server.add_user("-xadd");
    let error = refused(&server.endpoint, &unvouched()).await;
    server.run(&format!("ACL SETUSER app resetkeys -@all {}", error.message().split('`').nth(1).unwrap()));
    connect(&server.endpoint, &unvouched()).await.put("a", "1").await.unwrap();
    server.run("CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru");
    assert_says(&refused(&server.endpoint, &unvouched()).await, "allkeys-lru");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_damaged_store_is_not_set_aside_if_its_replacement_would_be_refused() {
    let server = without_info();
    connect(&server.endpoint, &plain()).await.put("a", "1").await.unwrap();
    server.run(&format!("DEL {}", part("names")));
    let salvage = kvdb_redis::CONVENTIONS.salvage.as_ref().unwrap();
    let set_aside = |options| (salvage.set_aside)(vec![server.endpoint.clone()], options, "damaged".to_owned());
    assert_says(&set_aside(unvouched()).await.unwrap_err(), "`+info`");
    assert!(server.ask::<bool>(&format!("EXISTS {}", part("entries"))));
    set_aside(as_user(plain())).await.unwrap();
}
