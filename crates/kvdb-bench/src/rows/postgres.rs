//! Puts and gets on PostgreSQL, compared with bare SQL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Postgres, PostgresSetup};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls, Statement};

use super::keys::{DOMAIN, next, value};
use super::tasks::{own_keys, run_tasks};
use super::{Failure, Setup};
use crate::pairs::{Pair, side};

const WINDOW: Duration = Duration::from_millis(500);
/// The number of handles. Each has its own connections, as a separate process would.
const HANDLES: usize = 64;

/// `raw_put` does the minimum needed to assign revisions in commit order: it takes the next number while holding a lock
/// that the commit releases.
const SCHEMA: &str = "
    CREATE TABLE raw (key bytea PRIMARY KEY, value bytea);
    CREATE TABLE raw_log (revision bigserial PRIMARY KEY, key bytea, value bytea);
    CREATE INDEX ON raw_log (key, revision);
    CREATE FUNCTION raw_put(k bytea, v bytea, sync text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        PERFORM set_config('synchronous_commit', sync, true), pg_advisory_xact_lock(1);
        INSERT INTO raw_log (key, value) VALUES (k, v);
    END $$";
const INSERT: &str = "INSERT INTO raw VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = excluded.value";
const SELECT: &str = "SELECT value FROM raw WHERE key = $1";
/// Committing this statement waits until all earlier commits are on disk.
const FLUSH: &str = "SELECT pg_logical_emit_message(true, '', '')";

/// How the raw side writes.
#[derive(Clone, Copy)]
enum Sql {
    /// A plain insert, without revisions.
    Insert,
    /// Assigns ordered revisions and syncs while holding the lock, which is fastest for a single writer.
    Alone,
    /// Assigns ordered revisions and syncs after releasing the lock, so that writers can share a sync.
    Ordered,
}

/// A connection with its prepared statements.
struct Raw {
    client: Client,
    insert: Statement,
    put: Statement,
    flush: Statement,
    select: Statement,
}

/// The fields are dropped in this order: clients, runtime, server.
struct Fixture {
    handles: Vec<Handle>,
    raw: Vec<Arc<Raw>>,
    runtime: Runtime,
    _server: Postgres,
}

pub(super) fn puts(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open()?);
    let pair = |what, tasks: usize, handles: usize, sql| {
        let (ours, raw) = (Arc::clone(&fixture), Arc::clone(&fixture));
        Pair {
            what,
            against: match sql {
                Sql::Insert => "inserts in any order, a connection for each task",
                Sql::Alone | Sql::Ordered => "bare SQL that orders commits, a connection for each task",
            },
            window: WINDOW,
            ours: side(move |window| {
                let handle = |task: usize| ours.handles.get(task % handles).cloned();
                run_tasks(&ours.runtime, tasks, window, |task, end| our_puts(handle(task), task, end))
            }),
            raw: side(move |window| {
                let client = |task: usize| raw.raw.get(task).cloned();
                run_tasks(&raw.runtime, tasks, window, |task, end| raw_puts(client(task), sql, task, end))
            }),
        }
    };
    Ok(vec![
        pair("PostgreSQL put, 1 task", 1, 1, Sql::Alone),
        pair("PostgreSQL put, 16 tasks of one handle", 16, 1, Sql::Ordered),
        pair("PostgreSQL put, 64 tasks of one handle", 64, 1, Sql::Ordered),
        pair("PostgreSQL put, 16 handles", 16, 16, Sql::Ordered),
        pair("PostgreSQL put, 64 handles", 64, 64, Sql::Ordered),
        pair("PostgreSQL put, 64 handles", 64, 64, Sql::Insert),
    ])
}

pub(super) fn gets(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let ours = Arc::new(open()?);
    let raw = Arc::clone(&ours);
    let kv = ours.handles.first().cloned().ok_or("no handle")?;
    ours.runtime.block_on(async {
        let Raw { client, insert, .. } = &**raw.raw.first().ok_or("no connection")?;
        for key in (0..HANDLES).flat_map(own_keys) {
            kv.put(&key, value()).await?;
            client.execute(insert, &[&key.as_bytes(), &&*value()]).await?;
        }
        Ok::<_, Failure>(())
    })?;
    Ok(vec![Pair {
        what: "PostgreSQL get, 64 tasks of one handle",
        against: "selects by primary key, a connection for each task",
        window: WINDOW,
        ours: side(move |window| {
            run_tasks(&ours.runtime, HANDLES, window, |task, end| our_gets(kv.clone(), task, end))
        }),
        raw: side(move |window| {
            run_tasks(&raw.runtime, HANDLES, window, |task, end| raw_gets(raw.raw.get(task).cloned(), task, end))
        }),
    }])
}

async fn connect(server: &Postgres) -> Result<Handle, Failure> {
    let options = Options::new().username(Postgres::OWNER.0).set("database", "postgres");
    let kv = Handle::connect(&kvdb_postgres::FACTORY, server.endpoints(), DOMAIN, &options).await?;
    kv.check().await?;
    Ok(kv)
}

fn open() -> Result<Fixture, Failure> {
    let server = Postgres::start(PostgresSetup::default().fsync().config("max_connections = 400"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let port = server.member(0)?.port();
    let (handles, raw) = runtime.block_on(async {
        let (mut handles, mut raw) = (Vec::new(), Vec::new());
        for _ in 0..HANDLES {
            handles.push(connect(&server).await?);
            let address = format!("host=127.0.0.1 port={port} user={} dbname=postgres", Postgres::OWNER.0);
            let (client, connection) = tokio_postgres::connect(&address, NoTls).await?;
            tokio::spawn(connection);
            if raw.is_empty() {
                client.batch_execute(SCHEMA).await?;
            }
            raw.push(Arc::new(Raw {
                insert: client.prepare(INSERT).await?,
                put: client.prepare("SELECT raw_put($1, $2, $3)").await?,
                flush: client.prepare(FLUSH).await?,
                select: client.prepare(SELECT).await?,
                client,
            }));
        }
        Ok::<_, Failure>((handles, raw))
    })?;
    Ok(Fixture { handles, raw, runtime, _server: server })
}

async fn our_puts(kv: Option<Handle>, task: usize, end: Instant) -> Result<u64, Failure> {
    let kv = kv.ok_or("no handle")?;
    let (keys, value, mut at, mut operations) = (own_keys(task), value(), 0, 0);
    while Instant::now() < end {
        kv.put(next(&keys, &mut at), &value).await?;
        operations += 1;
    }
    Ok(operations)
}

async fn raw_puts(raw: Option<Arc<Raw>>, sql: Sql, task: usize, end: Instant) -> Result<u64, Failure> {
    let Raw { client, insert, put, flush, .. } = &*raw.ok_or("no connection")?;
    let (keys, value, mut at, mut operations) = (own_keys(task), value(), 0, 0);
    while Instant::now() < end {
        let (key, value) = (next(&keys, &mut at).as_bytes(), &*value);
        match sql {
            Sql::Insert => client.execute(insert, &[&key, &value]).await?,
            Sql::Alone => client.execute(put, &[&key, &value, &"on"]).await?,
            Sql::Ordered => {
                let written = async { client.execute(put, &[&key, &value, &"off"]).await };
                tokio::try_join!(biased; written, client.execute(flush, &[]))?.0
            }
        };
        operations += 1;
    }
    Ok(operations)
}

async fn our_gets(kv: Handle, task: usize, end: Instant) -> Result<u64, Failure> {
    let keys = own_keys(task);
    let mut at = 0;
    let mut operations = 0;
    while Instant::now() < end {
        kv.get(next(&keys, &mut at)).await?.ok_or("a key is missing")?;
        operations += 1;
    }
    Ok(operations)
}

async fn raw_gets(raw: Option<Arc<Raw>>, task: usize, end: Instant) -> Result<u64, Failure> {
    let Raw { client, select, .. } = &*raw.ok_or("no connection")?;
    let keys = own_keys(task);
    let mut at = 0;
    let mut operations = 0;
    while Instant::now() < end {
        client.query_one(select, &[&next(&keys, &mut at).as_bytes()]).await?;
        operations += 1;
    }
    Ok(operations)
}
