//! Tests a host name that resolves to several servers, such as a primary and its standbys.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::future::join_all;
use kvdb_core::{ErrorKind, Handle, KvdbExt as _, Options};
use kvdb_postgres::SslMode;
use kvdb_servers::{Proxy, Tls};

use super::*;

/// Gives `localhost` the addresses with these ports, and returns the endpoint.
fn one_name(ports: &[u16]) -> Vec<String> {
    let addresses = ports.iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, *port)));
    kvdb_net::set_addresses("localhost", ports[0], addresses.collect());
    vec![format!("localhost:{}", ports[0])]
}

fn ports(servers: &Cluster, order: &[usize]) -> Vec<u16> {
    order.iter().map(|index| servers.member(*index).unwrap().port()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn the_primary_is_found_behind_a_standby_and_a_frozen_server() {
    let servers = Postgres::start(PostgresSetup::default().nodes(3).tls(Tls::Server)).unwrap();
    servers.member(2).unwrap().pause().unwrap();
    let ca_file = Some(servers.certs().unwrap().ca());
    let config = with!(owner(), sslmode = Some(SslMode::VerifyFull), ca_file = ca_file);
    let store = PostgresBackend::open(&one_name(&ports(&servers, &[1, 2, 0])), &config).await.unwrap();
    write(&store, "a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_refusal_of_the_primary_is_reported_and_not_that_of_a_standby() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2)).unwrap();
    let error = refused(&one_name(&ports(&servers, &[0, 1])), &with!(owner(), create = Create::Never)).await;
    assert_eq!(error, ErrorKind::StoreNotFound, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_lock_and_a_watch_move_from_a_frozen_primary_to_the_new_one() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2).config("synchronous_standby_names = '*'")).unwrap();
    let store = PostgresBackend::open(&one_name(&ports(&servers, &[0, 1])), &impatient_owner()).await.unwrap();
    let kv = Handle::open("postgres", std::sync::Arc::new(store), "", &Options::new().timeout(SOON)).unwrap();
    let lock = kv.lock("job").ttl(SOON).await.unwrap();
    let mut watch = kv.watch_key("a").await.unwrap();
    servers.member(0).unwrap().pause().unwrap();
    for sql in ["ALTER SYSTEM SET synchronous_standby_names = ''", "SELECT pg_reload_conf(), pg_promote()"] {
        servers.psql(1, "postgres", sql).unwrap();
    }
    assert!(kv.get("a").await.unwrap().is_none());
    kv.put("a", "1").fenced_by(&lock).await.unwrap();
    while tokio::time::timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap().pair().is_none() {}
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn connections_stay_open_when_the_name_gets_another_address_of_the_server() {
    let proxies = [(); 2].map(|()| Proxy::start(server().member(0).unwrap().port()).unwrap());
    let store = PostgresBackend::open(&one_name(&[proxies[0].port()]), &owner()).await.unwrap();
    write(&store, "a", "1").await;
    let other = SocketAddr::from((Ipv4Addr::LOCALHOST, proxies[1].port()));
    kvdb_net::set_addresses("localhost", proxies[0].port(), vec![other]);
    until("the handle uses the new address", async || {
        let range = KeyRange::single("a".into());
        join_all((0..16).map(|_| names(&store, &range))).await;
        proxies[1].open() >= 2
    })
    .await;
    // The first connection is closed within two ticks if the handle has left it.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(proxies[0].open() >= 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_standby_with_the_same_name_does_not_raise_the_limit_of_sessions() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2)).unwrap();
    let config = with!(owner(), connections = 1);
    let store = PostgresBackend::open(&one_name(&ports(&servers, &[0, 1])), &config).await.unwrap();
    write(&store, "a", "1").await;
    let admin = super::shared_server::neighbour(&servers.endpoints()[0]).await;
    admin.batch_execute(&format!("BEGIN; LOCK {}.log", config.schema)).await.unwrap();
    // The read is sent again after 3 s, and then twice a second.
    assert!(tokio::time::timeout(Duration::from_secs(7), get(&store, "a")).await.is_err());
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'kvdb' AND wait_event_type = 'Lock'";
    assert_eq!(servers.psql(0, "postgres", waiting).unwrap(), "1");
}
