//! Puts and gets on PostgreSQL, compared with bare SQL.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Postgres, PostgresSetup};
use tokio_postgres::{NoTls, Statement};

use super::calls::{Client, Comparison, Host, Verb};
use super::keys::DOMAIN;
use super::{Failure, Setup};
use crate::pairs::Pair;

/// The usual size of a program's pool. Tasks that share a connection pipeline their statements.
const POOL: usize = 10;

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
struct Connection {
    client: tokio_postgres::Client,
    insert: Statement,
    put: Statement,
    flush: Statement,
    select: Statement,
}

/// A program without kvdb.
#[derive(Clone)]
struct Raw {
    connection: Arc<Connection>,
    sql: Sql,
}

pub(super) fn get(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    open("PostgreSQL get", "prepared selects on 10 connections", POOL)?.shapes(Verb::Get)
}

pub(super) fn put(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    open("PostgreSQL put", "prepared upserts on 10 connections", POOL)?.shapes(Verb::Put)
}

pub(super) fn writers(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let mut puts = open("PostgreSQL put", "", 64)?;
    let mut pair = |tasks, handles, sql| {
        // Each handle has its own connections, as a separate process would.
        while puts.ours.len() < handles {
            puts.ours.push(puts.host.runtime.block_on(connect(&puts.host.server))?);
        }
        for raw in &mut puts.raw {
            raw.sql = sql;
        }
        puts.against = match sql {
            Sql::Insert => "inserts in any order, a connection for each task",
            Sql::Alone | Sql::Ordered => "bare SQL that orders commits, a connection for each task",
        };
        puts.pair(Verb::Put.by(tasks))
    };
    Ok(vec![
        pair(1, 1, Sql::Alone)?,
        pair(16, 1, Sql::Ordered)?,
        pair(64, 1, Sql::Ordered)?,
        pair(16, 16, Sql::Ordered)?,
        pair(64, 64, Sql::Ordered)?,
        pair(64, 64, Sql::Insert)?,
    ])
}

async fn connect(server: &Postgres) -> Result<Handle, Failure> {
    let options = Options::new().username(Postgres::OWNER.0).set("database", "postgres");
    let kv = Handle::connect(&kvdb_postgres::FACTORY, server.endpoints(), DOMAIN, &options).await?;
    kv.check().await?;
    Ok(kv)
}

/// Starts a server, and opens one handle and this many raw connections.
fn open(
    subject: &'static str,
    against: &'static str,
    connections: usize,
) -> Result<Comparison<Raw, Postgres>, Failure> {
    let host = Host::new(Postgres::start(PostgresSetup::default().fsync().config("max_connections = 400"))?)?;
    let port = host.server.member(0)?.port();
    let address = format!("host=127.0.0.1 port={port} user={} dbname=postgres", Postgres::OWNER.0);
    host.runtime.block_on(async {
        let mut raw = Vec::new();
        for _ in 0..connections {
            let (client, socket) = tokio_postgres::connect(&address, NoTls).await?;
            tokio::spawn(socket);
            if raw.is_empty() {
                client.batch_execute(SCHEMA).await?;
            }
            let connection = Arc::new(Connection {
                insert: client.prepare(INSERT).await?,
                put: client.prepare("SELECT raw_put($1, $2, $3)").await?,
                flush: client.prepare(FLUSH).await?,
                select: client.prepare(SELECT).await?,
                client,
            });
            raw.push(Raw { connection, sql: Sql::Insert });
        }
        Ok(Comparison { subject, against, ours: vec![connect(&host.server).await?], raw, host: Arc::clone(&host) })
    })
}

impl Client for Raw {
    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        let Connection { client, select, .. } = &*self.connection;
        client.query_one(select, &[&key.as_bytes()]).await?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Bytes) -> Result<(), Failure> {
        let Connection { client, insert, put, flush, .. } = &*self.connection;
        let key = key.as_bytes();
        let value = &**value;
        match self.sql {
            Sql::Insert => client.execute(insert, &[&key, &value]).await?,
            Sql::Alone => client.execute(put, &[&key, &value, &"on"]).await?,
            Sql::Ordered => {
                let written = async { client.execute(put, &[&key, &value, &"off"]).await };
                tokio::try_join!(biased; written, client.execute(flush, &[]))?.0
            }
        };
        Ok(())
    }
}
