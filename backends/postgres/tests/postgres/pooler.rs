//! Tests the backend behind PgBouncer in transaction mode, which doesn't preserve session state.

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn everything_works_behind_a_pooler_and_watches_poll() {
    let config = with!(owner(), poll_interval = Duration::from_millis(50));
    let pooler = server().pgbouncer().unwrap();
    let store = PostgresBackend::open(&[pooler.endpoint()], &config).await.unwrap();
    let other = PostgresBackend::open(&[pooler.endpoint()], &config).await.unwrap();
    write(&store, "a", "1").await;
    let mut feed = watch(&other, KeyRange::single("a".into()), None).await;
    for _ in 0..5 {
        write(&store, "a", "2").await;
        assert_eq!(changes(&mut feed).await, ["+a"]);
    }
    let revision = put_leased(&store, "b", Duration::from_secs(1)).await;
    let mut feed = watch(&other, KeyRange::single("b".into()), Some(revision)).await;
    assert_eq!(changes(&mut feed).await, ["-b"]);
    assert_eq!(names(&other, &KeyRange::all()).await, ["a"]);
}

/// The pooler keeps the connections of its clients, whatever happens to the server behind it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn a_server_that_became_a_replica_behind_a_pooler_is_left() {
    let servers = Postgres::start(PostgresSetup::default().nodes(2)).unwrap();
    let (pooler, other, config) = (servers.pgbouncer().unwrap(), servers.member(1).unwrap(), owner());
    let store = PostgresBackend::open(&[pooler.endpoint(), other.endpoint().to_owned()], &config).await.unwrap();
    let revision = write(&store, "a", "1").await;
    until("the replica has the write", async || {
        let sql = format!("SELECT max(revision) FROM {}.flushed", config.schema);
        servers.psql(1, "postgres", &sql).is_ok_and(|found| found == revision.to_string())
    })
    .await;
    let data = servers.psql(0, "postgres", "SHOW data_directory").unwrap();
    servers.psql(0, "postgres", &format!("COPY (SELECT '') TO '{data}/standby.signal'")).unwrap();
    servers.member(0).unwrap().restart().unwrap();
    servers.psql(1, "postgres", "SELECT pg_promote()").unwrap();
    until("the other server gets the writes", async || commit(&store, Vec::new(), put("b", "2", None)).await.is_ok())
        .await;
    assert_eq!(names(&store, &KeyRange::all()).await, ["a", "b"]);
}
