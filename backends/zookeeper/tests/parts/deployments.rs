//! Loads that can stop a server with stock limits.

use futures_util::future::join_all;

use super::tenants::Neighbour;
use super::*;

async fn start(setup: ZooKeeperSetup) -> (ZooKeeper, Neighbour, ZooKeeperBackend) {
    let own = ZooKeeper::start(setup).unwrap();
    let neighbour = Neighbour::on(&own).await;
    let store = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    (own, neighbour, store)
}

fn key(n: usize) -> Key {
    Key::from(format!("d/{n:086}"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by ./test deployments"]
async fn an_ensemble_survives_the_end_of_a_client_with_25000_leased_keys() {
    let (own, neighbour, store) = start(ZooKeeperSetup::default().nodes(3).config("syncLimit=20")).await;
    for part in 0..50 {
        let (lease, _) = store.grant(Duration::from_secs(40)).await.unwrap();
        let ops = (0..500).map(|n| put_held(&key(part * 500 + n), "", &lease)).collect();
        drop(commit(&store, vec![], ops).await);
    }
    drop(store);
    let other = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    until("the keys are gone", || async { names(&other, &KeyRange::prefix(b"d/")).await.is_empty() }).await;
    assert_eq!(written(&other, vec![], put(&key(0), "")).await.modified.get() >> 32, 1, "there was an election");
    neighbour.assert_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by ./test deployments"]
async fn a_list_of_225_megabytes_is_read_in_parts() {
    let (_own, neighbour, store) = start(ZooKeeperSetup::default()).await;
    let value = "v".repeat(50_000);
    for n in 0..4500 {
        drop(written(&store, vec![], put(&key(n), &value)).await);
    }
    let pages: Vec<_> = store.list(&KeyRange::prefix(b"d/"), &Scan::default()).try_collect().await.unwrap();
    assert_eq!(pages.iter().flat_map(|page| &page.entries).filter(|entry| entry.value == value).count(), 4500);
    assert!(store.get_together(&(0..4500).map(key).collect::<Vec<_>>()).await.unwrap().is_none());
    neighbour.assert_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by ./test deployments"]
async fn bursts_of_calls_wait_in_the_client() {
    let (_own, neighbour, store) = start(ZooKeeperSetup::default()).await;
    for value in ["1", "2"] {
        join_all((0..5000).map(|n| written(&store, vec![], put(&key(n), value)))).await;
    }
    drop(written(&store, vec![], put(&key(0), &"v".repeat(900_000))).await);
    let reads = (0..1500).map(|_| async {
        assert_eq!(store.get(&key(0), &Read::default()).await.unwrap().entry.unwrap().value.len(), 900_000);
        assert_eq!(store.get_together(&[key(0), key(1)]).await.unwrap().unwrap().len(), 2);
    });
    join_all(reads).await;
    neighbour.assert_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by ./test deployments"]
async fn watches_with_two_megabytes_of_paths_continue_on_a_new_connection() {
    let (own, neighbour, writer) = start(ZooKeeperSetup::default()).await;
    let proxy = Proxy::start(own.member(0).unwrap().port()).unwrap();
    let store = open_at(&[format!("127.0.0.1:{}", proxy.port())], &ZooKeeperConfig::default()).await;
    let keys: Vec<Key> = (0..1000).map(|n| format!("d/{n:02000}/").into()).collect();
    let feeds = join_all(keys.iter().map(|key| watch(&store, KeyRange::prefix(key.as_bytes()), None))).await;
    proxy.reset();
    for (key, mut feed) in keys.iter().zip(feeds) {
        drop(written(&writer, vec![], put(key, "1")).await);
        assert_eq!(next_batch(&mut feed).await.1, [format!("+{key}=1")]);
    }
    assert_eq!(proxy.open(), 1);
    neighbour.assert_served().await;
}
