//! Tests roles that can't see the state of their own sessions in `pg_stat_activity`.

use futures_util::future::join_all;
use kvdb_postgres::SslMode;
use tokio::time::{sleep, timeout};

use super::relay::Relay;
use super::shared_server::{neighbour, sql};
use super::*;

/// Each statement hides the states from the role `@` in its database.
pub(super) const WAYS: [&str; 3] = [
    "ALTER ROLE @ SET role = @_app",
    "ALTER ROLE @ SET track_activities = off",
    "REVOKE ALL ON pg_stat_activity FROM PUBLIC",
];

/// Creates a role and a database that are named like the schema, and returns their options.
fn hide(server: &Cluster, way: &str) -> PostgresConfig {
    let config = owner();
    sql(server, &config, "CREATE ROLE @_app; CREATE ROLE @ LOGIN IN ROLE @_app");
    sql(server, &config, "CREATE DATABASE @ OWNER @_app");
    sql_in_own_database(server, &config, way);
    let name = Some(config.schema.clone());
    with!(config, username = name.clone(), database = name, sslmode = Some(SslMode::Disable))
}

fn sql_in_own_database(server: &Cluster, config: &PostgresConfig, text: &str) {
    server.psql(0, &config.schema, &text.replace('@', &config.schema)).unwrap();
}

// `psql` blocks its thread. So these tests spawn no task that runs it, which would stop the relays and the connections.

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn a_slow_write_succeeds() {
    const SLOW: &str =
        "CREATE FUNCTION @.slow() RETURNS trigger AS 'BEGIN PERFORM pg_sleep(6); RETURN NEW; END' LANGUAGE plpgsql;
        CREATE TRIGGER slow BEFORE INSERT ON @.log FOR EACH ROW EXECUTE FUNCTION @.slow()";
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let mut slow_writes = Vec::new();
    for way in WAYS {
        for is_pooler in [false, true] {
            let config = hide(&server, way);
            let network = Relay::start(server.member(0).unwrap().port(), is_pooler);
            let store = PostgresBackend::open(&[network.proxy.endpoint()], &config).await.unwrap();
            write(&store, "a", "1").await;
            sql_in_own_database(&server, &config, SLOW);
            slow_writes.push(async move {
                let written = commit(&store, Vec::new(), put("a", "2", None)).await;
                assert!(written.is_ok(), "{way}, pooler {is_pooler}: {written:?}");
                drop(network);
            });
        }
    }
    join_all(slow_writes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: soak-timing"]
async fn an_idle_session_that_the_network_has_lost_does_not_count() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    let configs = WAYS.map(|way| with!(hide(&server, way), connections = 1));
    join_all(WAYS.iter().zip(&configs).map(async |(way, config)| {
        let network = Relay::start(server.member(0).unwrap().port(), false);
        let store = PostgresBackend::open(&[network.proxy.endpoint()], config).await.unwrap();
        write(&store, "a", "1").await;
        // The relay keeps the session open.
        network.proxy.lose_connections();
        let read = timeout(SOON, get(&store, "a")).await;
        assert!(read.is_ok(), "{way}: the idle session counts");
        write(&store, "a", "2").await;
    }))
    .await;
}

/// Writes for this long while the synchronous replica is away.
pub(super) async fn sessions_are_bounded(way: &str, outage: Duration) {
    const MOMENT: Duration = Duration::from_millis(500);
    let servers = Postgres::start(PostgresSetup::default().nodes(2).config("synchronous_standby_names = '*'")).unwrap();
    let config = hide(&servers, way);
    let admin = neighbour(&servers.endpoints()[0]).await;
    let store = open(&servers, &config).await;
    write(&store, "a", "replicated").await;
    let (lease, _) = store.grant(SOON).await.unwrap();
    servers.member(1).unwrap().kill().unwrap();
    let start = tokio::time::Instant::now();
    while start.elapsed() < outage {
        let short_lived = with!(config.clone(), application_name = "short".to_owned());
        let short_lived = open(&servers, &short_lived).await;
        let writes = [&store, &short_lived].map(|store| timeout(MOMENT, commit(store, Vec::new(), put("a", "", None))));
        tokio::join!(join_all(writes), sleep(MOMENT));
        let waiting = "SELECT count(*) FILTER (WHERE application_name = 'kvdb'), count(*) FROM pg_stat_activity
            WHERE usename = $1 AND (wait_event = 'SyncRep' OR wait_event_type = 'Lock')";
        let row = admin.query_one(waiting, &[&config.schema]).await.unwrap();
        let own: i64 = row.get(0);
        let all: i64 = row.get(1);
        assert!(own <= 3 && all <= 3 + 8, "{way}: {own} sessions of the handle wait, and {all} in all");
        store.keep_alive(&lease).await.unwrap();
    }
    assert_eq!(get(&open(&servers, &config).await, "a").await.unwrap().value, "replicated");
    servers.member(1).unwrap().restart().unwrap();
    until("writes work", async || commit(&store, Vec::new(), put("b", "1", None)).await.is_ok()).await;
}
