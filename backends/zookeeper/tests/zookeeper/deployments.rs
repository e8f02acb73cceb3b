//! Runs slow scenarios: loads that can overwhelm a server with default limits, unhealthy followers, other server
//! configurations, and restores.

use std::fs;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use kvdb_core::{Event, Handle, KvdbExt, Options};
use kvdb_servers::Member;
use kvdb_test_helpers::silence::Store;
use kvdb_zookeeper::FACTORY;

use super::shared_server::Neighbour;
use super::unhealthy_follower::{Naming, Sickness};
use super::*;

const STORE: Store = Store {
    factory: &FACTORY,
    rare_checks: &[],
    start: || ZooKeeper::start(ZooKeeperSetup::default()).unwrap().cluster,
};

kvdb_test_helpers::silence_tests!(STORE, "needs: zookeeper; run: soak-timing");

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
#[ignore = "needs: zookeeper; run: soak-floods"]
async fn an_ensemble_survives_the_end_of_a_client_with_25000_leased_keys() {
    let (own, neighbour, store) = start(ZooKeeperSetup::default().nodes(3).config("syncLimit=20")).await;
    for part in 0..50 {
        let (lease, _) = store.grant(Duration::from_secs(40)).await.unwrap();
        let ops = (0..500).map(|n| put_held(&key(part * 500 + n), "", &lease)).collect();
        drop(commit(&store, vec![], ops).await);
    }
    drop(store);
    let other = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    until("the keys are gone", async || names(&other, &KeyRange::prefix(b"d/")).await.is_empty()).await;
    assert_eq!(written(&other, vec![], put(&key(0), "")).await.modified.get() >> 32, 1, "there was an election");
    neighbour.assert_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-floods"]
async fn a_list_of_225_megabytes_is_read_in_parts() {
    let (own, neighbour, store) = start(ZooKeeperSetup::default()).await;
    // On a busy machine the server can pause for seconds while it grows.
    let writer = open_at(&own.endpoints(), &patient()).await;
    let value = "v".repeat(50_000);
    for n in 0..4500 {
        drop(written(&writer, vec![], put(&key(n), &value)).await);
    }
    let pages: Vec<_> = store.list(&KeyRange::prefix(b"d/"), &Scan::default()).try_collect().await.unwrap();
    assert_eq!(pages.iter().flat_map(|page| &page.entries).filter(|entry| entry.value == value).count(), 4500);
    assert!(store.get_together(&(0..4500).map(key).collect::<Vec<_>>()).await.unwrap().is_none());
    neighbour.assert_served().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-floods"]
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
#[ignore = "needs: zookeeper; run: soak-floods"]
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_frozen_follower_is_left_if_each_server_is_named() {
    unhealthy_follower::calls_watches_and_locks_go_on(Naming::EachServer, Sickness::Frozen).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_frozen_follower_is_left_if_the_servers_have_one_name() {
    unhealthy_follower::calls_watches_and_locks_go_on(Naming::OneName, Sickness::Frozen).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_follower_that_does_not_serve_is_left_if_the_servers_have_one_name() {
    unhealthy_follower::calls_watches_and_locks_go_on(Naming::OneName, Sickness::NotServing).await;
}

/// The directory with a server's snapshots and logs.
fn data(member: &Member) -> PathBuf {
    member.word("conf").unwrap().lines().find_map(|line| line.strip_prefix("dataDir=")).unwrap().into()
}

fn replace(directory: &Path, by: &Path) {
    fs::remove_dir_all(directory).unwrap();
    assert!(std::process::Command::new("cp").arg("-a").args([by, directory]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn members_with_a_static_client_port_and_the_stock_whitelist_are_found() {
    let own = ZooKeeper::start(ZooKeeperSetup::default().nodes(3).config("syncLimit=20")).unwrap();
    for member in own.members() {
        let file = data(&member).parent().unwrap().with_extension("cfg");
        let text = fs::read_to_string(&file).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("4lw")).filter_map(|line| line.split(';').next());
        let text = lines.collect::<Vec<_>>().join("\n");
        fs::write(file, format!("{text}\nclientPortAddress=127.0.0.1\nclientPort={}\n", member.port())).unwrap();
    }
    own.restart().unwrap();
    let store = open_at(&own.endpoints().into_iter().rev().collect::<Vec<_>>(), &patient()).await;
    let (leader, found) = (own.leader().unwrap(), ensembles::members(&store).await);
    assert!(found.iter().all(|member| member.healthy) && found[leader].leader, "{found:?}");
    assert_eq!(found.into_iter().flat_map(|member| member.client_urls).collect::<Vec<_>>(), own.endpoints());
    let down = (leader + 1) % 3;
    own.member(down).unwrap().kill().unwrap();
    get(&store, &key(0)).await;
    let healthy: Vec<_> = ensembles::members(&store).await.iter().map(|member| member.healthy).collect();
    assert_eq!(healthy, [0, 1, 2].map(|index| index != down));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_restored_server_gives_a_gap_and_then_every_change() {
    let own = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    let (member, backup) = (own.member(0).unwrap(), tempfile::tempdir().unwrap());
    let store = std::sync::Arc::new(open_at(&own.endpoints(), &ZooKeeperConfig::default()).await);
    let kv = Handle::open("zookeeper", store.clone(), "", &Options::new()).unwrap();
    kv.put("d/k", "old").await.unwrap();
    let data = data(&member);
    replace(backup.path(), &data);
    for key in ["d/k", "e/k"].repeat(50) {
        kv.put(key, "lost").await.unwrap();
    }
    let mut events = kv.watch_tree("d").await.unwrap();
    let mut feed = watch(&*store, KeyRange::prefix(b"e/"), None).await;
    member.kill().unwrap();
    replace(&data, backup.path());
    member.restart().unwrap();
    for (seen, written) in [("old", "1"), ("1", "2"), ("2", "3")] {
        let arrived =
            async { while !matches!(events.next().await.unwrap().unwrap(), Event::Put(pair) if pair.value == seen) {} };
        tokio::time::timeout(SOON, arrived).await.unwrap_or_else(|_| panic!("the watch misses {seen}"));
        kv.put("d/k", written).await.unwrap();
    }
    assert!(matches!(next(&mut feed).await.unwrap(), Changes::Resync { present, .. } if present.is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: soak-timing"]
async fn a_restored_server_that_repeats_a_zxid_with_another_value_gives_a_gap() {
    let [own, other] = [(); 2].map(|()| ZooKeeper::start(ZooKeeperSetup::default()).unwrap());
    for (server, value, later) in [(&own, b"1", 0), (&other, b"2", 100)] {
        let client = Client::connect(&server.endpoints()[0]).await.unwrap();
        while client.set_data("/", b"", None).await.unwrap().mzxid < 20 {}
        let open = zookeeper::CreateMode::Persistent.with_acls(zookeeper::Acls::anyone_all());
        client.create("/k=", value, &open).await.unwrap();
        join_all((0..later).map(|_| client.set_data("/", b"", None))).await;
    }
    let store = open_at(&own.endpoints(), &ZooKeeperConfig::default()).await;
    let mut feed = watch(&store, KeyRange::single("k".into()), None).await;
    let member = own.member(0).unwrap();
    let directory = data(&member);
    member.kill().unwrap();
    replace(&directory, &data(&other.member(0).unwrap()));
    member.restart().unwrap();
    assert!(matches!(next(&mut feed).await.unwrap(), Changes::Resync { present, .. } if present[0].value == "2"));
}
