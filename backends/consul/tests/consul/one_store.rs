//! Tests that a handle refuses agents of different clusters.

use super::gateway::Gateway;
use super::*;

async fn is_refused(store: &ConsulBackend) -> bool {
    let error = store.get(&Key::from("k"), &Read::default()).await.err();
    error.is_some_and(|error| error == ErrorKind::InvalidConfig && error.message().contains("different stores"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn two_clusters_are_refused_while_both_are_alive() {
    let other = Consul::start(ConsulSetup::default().acl()).unwrap();
    let endpoints = [server().endpoints(), other.endpoints()].concat();
    // On a busy machine, the answers can be late for opening.
    match ConsulBackend::open(&endpoints, &ConsulConfig::default()).await {
        Ok(store) => until("the handle refuses", async || is_refused(&store).await).await,
        Err(error) => assert!(error.message().contains("different stores"), "{error}"),
    }

    let (first, address) = proxy();
    let second = Proxy::start(other.member(0).unwrap().port()).unwrap();
    second.cut().unwrap();
    let store = open_at(&[address, format!("http://127.0.0.1:{}", second.port())], &ConsulConfig::default()).await;
    get(&store, &Key::from("k")).await;
    second.heal().unwrap();
    // The first agent still answers, but fails to serve keys.
    let gateway = Gateway::start();
    gateway.reply(|path| path.contains("/kv/").then_some((500, "No known Consul servers")));
    first.redirect(gateway.endpoints()[0].rsplit_once(':').unwrap().1.parse().unwrap());
    first.reset();
    first.heal().unwrap();
    until("the handle refuses to move", async || is_refused(&store).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn agents_that_tell_nothing_or_overlap_are_accepted() {
    let own = server().http("GET", "/v1/status/peers", b"").unwrap().1;
    let overlapping: &str = String::from_utf8(own).unwrap().replacen('[', r#"["127.0.0.1:1","#, 1).leak();
    let foreign = (200, r#"["127.0.0.1:1"]"#);
    for (peers, leader) in
        [((404, "no route"), None), ((200, "[]"), None), ((200, overlapping), None), (foreign, Some((200, r#""""#)))]
    {
        let gateway = Gateway::start();
        gateway.reply(move |path| if path.contains("/peers") { Some(peers) } else { leader });
        let store = open_at(&[server().endpoints(), gateway.endpoints()].concat(), &ConsulConfig::default()).await;
        until("the gateway has answered", async || gateway.replies() > usize::from(leader.is_some())).await;
        assert_eq!(get(&store, &Key::from(prefix())).await, None, "{peers:?}");
    }
}
