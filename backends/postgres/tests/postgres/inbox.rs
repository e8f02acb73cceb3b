//! Tests the inbox, through which an app adds jobs in its own transactions (contract 13.50).

use std::collections::BTreeSet;
use std::sync::Arc;

use kvdb_core::prelude::*;
use kvdb_recipes::{Job, JobState, Priority, Queue};

use super::*;

struct Setup {
    config: PostgresConfig,
    kv: Handle,
    inbox: String,
}

async fn handle(endpoints: &[String], config: &PostgresConfig) -> Handle {
    let backend = Arc::new(PostgresBackend::open(endpoints, config).await.unwrap());
    kvdb_test_helpers::open_handle("postgres", backend, "myapp", &Options::new()).unwrap()
}

/// Connects as an app does, with its own driver.
async fn app(user: &str, password: &str) -> tokio_postgres::Client {
    let url = format!("postgres://{user}:{password}@{}/postgres", server().endpoints()[0]);
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

impl Setup {
    async fn new() -> Self {
        let config = owner();
        let kv = handle(&server().endpoints(), &config).await;
        let inbox = Queue::install_inbox(&kv, &[]).await.unwrap();
        Self { config, kv, inbox }
    }

    /// Runs SQL in which `inbox.` stands for the inbox's schema.
    fn sql(&self, sql: &str) -> String {
        server().psql(0, "postgres", &sql.replace("inbox.", &format!("{}.", self.inbox))).unwrap()
    }
}

async fn next(queue: &Queue) -> Job {
    tokio::time::timeout(SOON, queue.next()).await.expect("a job in time").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_job_exists_once_its_transaction_commits_in_any_order() {
    let config = owner();
    let kv = handle(&server().endpoints(), &config).await;
    let queue = Queue::new(&kv, "mail");
    let role = format!("App {}", config.schema);
    server().psql(0, "postgres", &format!("CREATE ROLE \"{role}\" LOGIN PASSWORD 'secret'")).unwrap();
    // The worker is running before another client installs the inbox.
    queue.put("plain").await.unwrap();
    next(&queue).await.finish().await.unwrap();
    let admin = handle(&server().endpoints(), &config).await;
    assert_eq!(Queue::install_inbox(&admin, &["nobody"]).await.unwrap_err(), ErrorKind::InvalidArgument);
    let inbox = Queue::install_inbox(&admin, &[&role]).await.unwrap();

    let put = format!("SELECT {inbox}.put('myapp', 'mail', $1)");
    let login = role.replace(' ', "%20");
    let mut slow = app(&login, "secret").await;
    let mut fast = app(&login, "secret").await;
    let open = slow.transaction().await.unwrap();
    open.execute(&put, &[&"committed last"]).await.unwrap();
    let undone = fast.transaction().await.unwrap();
    undone.execute(&put, &[&"rolled back"]).await.unwrap();
    undone.rollback().await.unwrap();
    fast.execute(&put, &[&"committed first"]).await.unwrap();
    Queue::install_inbox(&admin, &[]).await.unwrap();
    assert_eq!(next(&queue).await.value, "committed first");
    open.commit().await.unwrap();
    assert_eq!(next(&queue).await.value, "committed last");
    assert_eq!(queue.len().await.unwrap(), 2);

    for forbidden in [format!("SELECT * FROM {inbox}.jobs"), format!("SELECT {inbox}.delete_rows('{{1}}')")] {
        let error = fast.batch_execute(&forbidden).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), "42501", "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn options_apply_and_a_bad_row_blocks_no_other() {
    let setup = Setup::new().await;
    setup.sql(
        "SELECT inbox.put('myapp', 'mail', 'bad', priority => 'urgent'), inbox.put('myapp', 'mail', 'bad', key => ''),
            inbox.put('myapp', 'mail', repeat('x', 17000000)),
            inbox.put('myapp/', 'mail', '{\"user\": 7}'::jsonb, key => 'welcome/7', priority => 'high', group_name => 'acme',
                keep_finished => '1 hour'),
            inbox.put('myapp', 'mail', 'duplicate', key => 'welcome/7'), inbox.put('myapp', 'mail', '\\x00ff'::bytea),
            inbox.put('myapp', 'mail', 'later', run_at => now() + '1 day'), inbox.put('myapp', 'mail', 'never', run_at => 'infinity'),
            inbox.put('other', 'mail', 'elsewhere'), inbox.put('myapp', 'mail2', 'elsewhere')",
    );
    let queue = Queue::new(&setup.kv, "mail");
    let stats = queue.stats().await.unwrap();
    assert!(stats.waiting == 8 && stats.in_inbox == 8 && stats.oldest_due.is_some(), "{stats:?}");
    assert!(!queue.is_empty().await.unwrap());
    assert_eq!(Queue::names(&setup.kv).await.unwrap(), ["mail", "mail2"]);

    let job = next(&queue).await;
    let info = queue.job_by_key("welcome/7").await.unwrap().unwrap();
    assert_eq!((&info.id, info.priority, info.group.as_deref()), (&job.id, Priority::High, Some("acme")));
    assert_eq!(job.value, r#"{"user": 7}"#);
    job.finish().await.unwrap();
    assert_eq!(queue.job(&info.id).await.unwrap().unwrap().state, JobState::Finished);
    let job = next(&queue).await;
    assert_eq!(*job.value, [0, 255]);
    job.finish().await.unwrap();

    setup.sql("SELECT inbox.put('myapp', 'mail', 'duplicate', key => 'welcome/7')");
    until("an empty inbox", async || queue.stats().await.unwrap().in_inbox == 0).await;
    let stats = queue.stats().await.unwrap();
    assert_eq!((stats.waiting, stats.scheduled, stats.rejected), (0, 2, 3));
    let reasons = setup.sql("SELECT string_agg(reason, '; ' ORDER BY id) FROM inbox.jobs");
    assert!(
        ["`urgent` is not a priority", "key is empty", "more than"].iter().all(|it| reasons.contains(it)),
        "{reasons}"
    );
}

/// Each snapshot moves rows without the workers' lock, so they race. Meanwhile, the server ends their sessions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn rows_are_moved_exactly_once_despite_rivals_kills_and_a_pooler() {
    const JOBS: usize = 3000;
    let setup = Setup::new().await;
    let pooler = server().pgbouncer().unwrap();
    let mut movers = tokio::task::JoinSet::new();
    for endpoints in [server().endpoints(), server().endpoints(), vec![pooler.endpoint()]] {
        let kv = handle(&endpoints, &setup.config).await;
        movers.spawn(async move {
            loop {
                let _ = kv.snapshot(&["mail"]).await;
            }
        });
    }
    let client = app(Postgres::OWNER.0, Postgres::OWNER.1).await;
    let put =
        format!("SELECT {}.put('myapp', 'mail', n::text) FROM generate_series($1::int, $1 + 29) AS n", setup.inbox);
    let kill = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE $1 AND pid <> pg_backend_pid()";
    for first in (0..JOBS as i32).step_by(30) {
        client.execute(&put, &[&first]).await.unwrap();
        if first % 300 == 0 {
            client.execute(kill, &[&format!("--%{}%", setup.config.schema)]).await.unwrap();
        }
    }
    let queue = Queue::new(&setup.kv, "mail");
    until("an empty inbox", async || queue.stats().await.is_ok_and(|stats| stats.in_inbox == 0)).await;
    let jobs = setup.kv.list("mail/jobs").await.unwrap();
    assert_eq!((jobs.len(), BTreeSet::from_iter(jobs.iter().map(|job| &job.value)).len()), (JOBS, JOBS));

    movers.shutdown().await;
    let behind_pooler = Queue::new(&handle(&[pooler.endpoint()], &setup.config).await, "pooled");
    for value in ["first", "second"] {
        setup.sql(&format!("SELECT inbox.put('myapp', 'pooled', '{value}')"));
        assert_eq!(next(&behind_pooler).await.value, value);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_snapshot_and_a_mirror_have_the_waiting_rows() {
    let setup = Setup::new().await;
    setup.sql("SELECT inbox.put('myapp', 'queues/mail', n::text) FROM generate_series(1, 600) AS n");
    assert_eq!(setup.kv.snapshot(&[]).await.unwrap().count("queues/mail/jobs").await.unwrap(), 600);

    setup.sql("SELECT inbox.put('myapp', 'queues/mail', 'job')");
    let target = handle(&server().endpoints(), &owner()).await;
    kvdb_copy::Mirror::new(&setup.kv, &target).once().run().await.unwrap();
    assert_eq!(Queue::new(&target, "queues/mail").len().await.unwrap(), 601);

    setup.sql("SELECT inbox.put('myapp', 'old', 'job')");
    assert_eq!(kvdb_copy::Transfer::tree(&setup.kv, "old", "new").rename().await.unwrap().keys, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn the_rows_of_a_released_inbox_become_jobs() {
    let config = owner();
    let kv = handle(&server().endpoints(), &config).await;
    kv.put("a", "1").await.unwrap();
    let store = &config.schema;
    let released = include_str!("../../../../tests/fixtures/released/inbox-1/inbox.sql");
    let sql = format!(
        "CREATE SCHEMA {store}_inbox; SET search_path = {store}_inbox, pg_temp; SET kvdb.store = '{store}'; {released};
        SELECT put('myapp', 'mail', 'job', 'welcome/7', now(), 'low', 'acme', '1 hour')"
    );
    app(Postgres::OWNER.0, Postgres::OWNER.1).await.batch_execute(&sql).await.unwrap();
    let queue = Queue::new(&kv, "mail");
    assert_eq!(next(&queue).await.id, queue.job_by_key("welcome/7").await.unwrap().unwrap().id);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_schema_of_another_role_is_no_inbox() {
    let setup = Setup::new().await;
    let inbox = &setup.inbox;
    setup.sql(&format!(
        "SELECT inbox.put('myapp', 'mail', 'job'); CREATE ROLE {inbox}; ALTER SCHEMA {inbox} OWNER TO {inbox}"
    ));
    let kv = handle(&server().endpoints(), &setup.config).await;
    assert_eq!(Queue::new(&kv, "mail").len().await.unwrap(), 0);
    assert_eq!(Queue::install_inbox(&kv, &[]).await.unwrap_err(), ErrorKind::InvalidConfig);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_locked_row_blocks_neither_the_store_nor_other_rows() {
    let setup = Setup::new().await;
    setup.sql("SELECT inbox.put('myapp', 'mail', 'job')");
    let mut operator = app(Postgres::OWNER.0, Postgres::OWNER.1).await;
    let open = operator.transaction().await.unwrap();
    open.batch_execute(&format!("UPDATE {}.jobs SET priority = 'high'", setup.inbox)).await.unwrap();
    setup.sql("SELECT inbox.put('myapp', 'mail', 'other')");
    assert_eq!(setup.kv.snapshot(&[]).await.unwrap_err(), ErrorKind::Contention);
    assert_eq!(setup.kv.list("mail").await.unwrap()[0].value, "other");
    open.commit().await.unwrap();
    assert_eq!(setup.kv.snapshot(&[]).await.unwrap().count("mail").await.unwrap(), 2);
    assert!(next(&Queue::new(&setup.kv, "mail")).await.id.starts_with("high-"));
}
