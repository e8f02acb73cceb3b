//! Tests which server a handle uses if several accept writes.

use kvdb_core::{ErrorKind, Handle, Kvdb as _, KvdbExt, Options};
use kvdb_servers::Proxy;

use super::failovers::Pair;
use super::shared_server::{handle, sql};
use super::*;

/// Returns a pair whose old primary is down. It has the value `stale` for the key `setting`, and the new one has `fresh`.
async fn failed_over() -> Pair {
    let pair = Pair::start();
    let kv = pair.connect().await;
    kv.put("setting", "stale").await.unwrap();
    kv.close().await.unwrap();
    pair.disconnect_replica();
    pair.fail_over();
    pair.on(1, "SELECT @.put(true, 'setting', 'fresh', NULL, NULL, 0)").unwrap();
    pair
}

async fn setting(store: &PostgresBackend) -> kvdb_core::Result<bytes::Bytes> {
    Ok(store.get(&"setting".into(), &Read::default()).await?.entry.unwrap().value)
}

async fn until_it_reads(store: &PostgresBackend, value: &str) {
    until(value, async || setting(store).await.is_ok_and(|found| found == value)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn no_handle_returns_to_a_former_primary_that_has_restarted() {
    let pair = failed_over().await;
    let running = open(&pair.servers, &pair.config).await;
    until_it_reads(&running, "fresh").await;
    pair.servers.member(0).unwrap().restart().unwrap();
    until_it_reads(&open(&pair.servers, &pair.config).await, "fresh").await;

    pair.servers.member(1).unwrap().kill().unwrap();
    until("the former primary is refused", async || {
        let error = setting(&running).await.unwrap_err();
        assert!(error.is_transient(), "{error:?}");
        error.message().contains("former primary")
    })
    .await;
    pair.servers.member(1).unwrap().restart().unwrap();
    until_it_reads(&running, "fresh").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_that_found_only_the_former_primary_moves_when_the_real_one_is_back() {
    let pair = failed_over().await;
    pair.servers.member(1).unwrap().kill().unwrap();
    pair.servers.member(0).unwrap().restart().unwrap();
    let store = open(&pair.servers, &pair.config).await;
    until_it_reads(&store, "stale").await;
    pair.servers.member(1).unwrap().restart().unwrap();
    until_it_reads(&store, "fresh").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_connected_handle_follows_a_replica_that_is_promoted_beside_its_primary() {
    let pair = Pair::start();
    let store = open(&pair.servers, &pair.config).await;
    write(&store, "setting", "stale").await;
    pair.disconnect_replica();
    pair.on(1, "SELECT pg_promote()").unwrap();
    pair.on(1, "SELECT @.put(true, 'setting', 'fresh', NULL, NULL, 0)").unwrap();
    until_it_reads(&store, "fresh").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_follows_a_promoted_replica_that_had_rejected_its_login() {
    let pair = Pair::start();
    write(&open(&pair.servers, &pair.config).await, "setting", "stale").await;
    pair.disconnect_replica();
    let create_role =
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA @ TO app; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app";
    pair.on(0, create_role).unwrap();
    let store = open(&pair.servers, &with!(pair.config.clone(), username = Some("app".to_owned()))).await;
    until_it_reads(&store, "stale").await;
    pair.on(1, "SELECT pg_promote()").unwrap();
    pair.on(1, &format!("{create_role}; SELECT @.put(true, 'setting', 'fresh', NULL, NULL, 0)")).unwrap();
    until_it_reads(&store, "fresh").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_frozen_replica_is_no_outage() {
    let config = owner();
    write(&open(server(), &config).await, "setting", "1").await;
    let frozen = Proxy::start(server().member(0).unwrap().port()).unwrap();
    frozen.stall();
    let primary = server().endpoints().remove(0);
    let frozen = format!("127.0.0.1:{}", frozen.port());
    let login = Options::new().username(Postgres::OWNER.0).set("database", "postgres").set("schema", &config.schema);
    for dial_timeout in ["5s", "20s"] {
        for endpoints in [vec![primary.clone(), frozen.clone()], vec![frozen.clone(), primary.clone()]] {
            let (reports, reported) = std::sync::mpsc::channel();
            let options = login.clone().set("dial_timeout", dial_timeout);
            let options = options.on_outage(move |outage| drop(reports.send(outage.to_string())));
            let kv = Handle::connect(&kvdb_postgres::FACTORY, endpoints.clone(), "", &options).await.unwrap();
            kv.put("setting", "2").await.unwrap();
            assert_eq!(reported.try_recv().ok(), None, "{endpoints:?}, {dial_timeout}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_handle_returns_to_a_lower_timeline_once_the_whole_cluster_has_been_restored() {
    let pair = failed_over().await;
    let store = open(&pair.servers, &pair.config).await;
    until_it_reads(&store, "fresh").await;
    pair.servers.member(0).unwrap().restart().unwrap();
    pair.servers.follow(1, 0).unwrap();
    until_it_reads(&store, "stale").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn unrelated_servers_are_refused_before_a_store_is_created() {
    // Both are copies of one disk, so they have the same system id and timeline.
    let other = Postgres::start(PostgresSetup::default()).unwrap();
    let config = owner();
    let store = PostgresBackend::open(&[server().endpoints(), other.endpoints()].concat(), &config).await.unwrap();
    until("the handle refuses", async || {
        let read = store.get(&"a".into(), &Read::default()).await;
        read.is_err_and(|error| error.message().contains("different stores"))
    })
    .await;
    let error = commit(&store, Vec::new(), put("a", "1", None)).await.unwrap_err();
    assert_eq!(error, ErrorKind::InvalidConfig, "{error}");
    for server in [server(), &other] {
        assert_eq!(sql(server, &config, "SELECT to_regnamespace('@')"), "");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn several_ways_to_one_server_and_a_frozen_host_pass_even_with_few_rights() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let config = owner();
    handle(&server, &config, Options::new()).await.put("setting", "1").await.unwrap();
    let pooler = server.pgbouncer().unwrap();
    let frozen = Proxy::start(server.member(0).unwrap().port()).unwrap();
    frozen.stall();
    let endpoints = [pooler.endpoint(), server.endpoints().remove(0), format!("127.0.0.1:{}", frozen.port())];
    assert_eq!(setting(&PostgresBackend::open(&endpoints, &config).await.unwrap()).await.unwrap(), "1");

    sql(
        &server,
        &config,
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA @ TO app; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA @ TO app;
        REVOKE ALL ON FUNCTION pg_control_system, pg_walfile_name, pg_postmaster_start_time FROM PUBLIC",
    );
    frozen.heal().unwrap();
    let app = with!(config, username = Some("app".to_owned()));
    assert_eq!(setting(&PostgresBackend::open(&endpoints[1..], &app).await.unwrap()).await.unwrap(), "1");
}
