//! Tests that revisions keep increasing after a store is restored from a dump or copied.

use super::*;

/// Restores a dump into a new server. All test servers are copies of one image, so they share a system identifier.
fn restored(from: &Cluster) -> Postgres {
    let to = Postgres::start(PostgresSetup::default()).unwrap();
    let bin = from.psql(0, "postgres", "SELECT setting FROM pg_config WHERE name = 'BINDIR'").unwrap();
    let uri = |server: &Cluster| format!("postgres://{}@{}/postgres", Postgres::OWNER.0, server.endpoints()[0]);
    let copy = format!("'{bin}/pg_dump' -Fc {} | '{bin}/pg_restore' -d {}", uri(from), uri(&to));
    assert_eq!(from.psql(0, "postgres", &format!("\\! ({copy}) 2>&1")).unwrap(), "");
    to
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn revisions_rise_over_repeated_restores() {
    let (mut server, config) = (Postgres::start(PostgresSetup::default()).unwrap(), owner());
    write(&open(&server, &config).await, "kept", "1").await;
    for round in 0..2 {
        let next = restored(&server);
        let lost = write(&open(&server, &config).await, "a", "1").await;
        server = next;
        let store = open(&server, &config).await;
        assert!(get(&store, "kept").await.is_some());
        assert!(write(&store, "a", "1").await > lost, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn revisions_rise_in_a_copy_of_the_database_for_an_owner_with_few_rights() {
    let name = owner().schema;
    let run = |database: &str, text: &str| server().psql(0, database, &text.replace('@', &name)).unwrap();
    run("postgres", "CREATE ROLE @ LOGIN");
    run("postgres", "CREATE DATABASE @ OWNER @");
    run(&name, "REVOKE ALL ON FUNCTION pg_control_system, pg_walfile_name, pg_relation_filenode, version FROM PUBLIC");
    run(&name, "REVOKE ALL ON pg_publication FROM PUBLIC");
    let written = async |database: &str| {
        let (username, database) = (Some(name.clone()), Some(database.to_owned()));
        write(
            &open(server(), &with!(PostgresConfig::default(), username = username, database = database)).await,
            "a",
            "1",
        )
        .await
    };
    let first = written(&name).await;
    run("postgres", "CREATE DATABASE @_copy TEMPLATE @");
    let lost = written(&name).await;
    assert_eq!(lost, first.next());
    assert!(written(&format!("{name}_copy")).await > lost);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn a_watch_behind_a_pooler_notices_a_restore_without_a_write() {
    let (old, config) = (Postgres::start(PostgresSetup::default()).unwrap(), owner());
    write(&open(&old, &config).await, "a", "1").await;
    let new = restored(&old);
    let pooler = new.pgbouncer().unwrap();
    // The pooler would overtake a slow login at the old server.
    let way = kvdb_servers::Proxy::start(pooler.endpoint().rsplit_once(':').unwrap().1.parse().unwrap()).unwrap();
    way.cut().unwrap();
    let endpoints = [old.endpoints().remove(0), format!("127.0.0.1:{}", way.port())];
    let store = PostgresBackend::open(&endpoints, &config).await.unwrap();
    write(&store, "a", "lost").await;
    let mut feed = watch(&store, KeyRange::all(), None).await;
    old.member(0).unwrap().kill().unwrap();
    way.heal().unwrap();
    until("the other server replies", async || {
        store.get(&"a".into(), &Read::default()).await.is_ok_and(|found| found.entry.unwrap().value == "1")
    })
    .await;
    let error = tokio::time::timeout(SOON, feed.changes.next()).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error.kind(), kvdb_core::ErrorKind::Compacted { .. }), "{error:?}");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn revisions_rise_when_only_the_timeline_of_neon_changes() {
    let name = owner().schema;
    let run = |text: &str| server().psql(0, "postgres", &text.replace('@', &name)).unwrap();
    let config = with!(owner(), database = Some(name.clone()));
    run("CREATE DATABASE @");
    let mut revisions = Vec::new();
    for timeline in ["a1", "a1", "b2"] {
        run(&format!("ALTER DATABASE @ SET neon.timeline_id = '{timeline}'"));
        revisions.push(write(&open(server(), &config).await, "a", "1").await.get());
    }
    assert!(
        matches!(revisions[..], [first, second, last] if second == first + 1 && last > second + 1_000_000),
        "{revisions:?}"
    );
}
