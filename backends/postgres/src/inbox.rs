//! The inbox, in which apps add jobs within their own transactions. `sql/inbox.sql` defines it, in the schema `<store>_inbox`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use kvdb_core::backend::{Inbox, InboxCount, InboxRow, check_txn};
use kvdb_core::{Error, ErrorKind, NativeReply, NativeTxn, Result};
use kvdb_net::invalid;
use sha2::{Digest as _, Sha256};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::call::{Call, bigint, has_inbox, owner_of};
use crate::config::limits;
use crate::connection::client::{Client, in_task};
use crate::connection::link::column;
use crate::connection::signal::Waker;
use crate::keys::prepare;
use crate::keys::program::{self, Program};
use crate::keys::writer::{Request, Writer};
use crate::salvage::LONGEST_NAME;

/// The most rows that one transaction moves, and roughly their size. It blocks other writers for a few milliseconds.
const ROWS: i64 = 256;
const BYTES: i64 = 512 << 10;

/// How often a direct connection looks for rows without a notification, such as those whose `reason` was cleared.
const POLL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct SqlInbox {
    pub(crate) client: Arc<Client>,
    pub(crate) writer: Arc<Writer>,
}

impl SqlInbox {
    fn inbox_schema(&self) -> String {
        format!("{}_inbox", self.client.config.schema)
    }

    /// Returns `false` if the inbox is not installed, or belongs to a logical subscriber's copy.
    fn is_usable(&self) -> bool {
        *self.client.store.has_inbox.borrow() && !self.client.store.subscription.is_passive()
    }

    /// Calls an idempotent function of the inbox. Returns no rows unless that is usable.
    async fn call_inbox(&self, call: Call) -> Result<Vec<Row>> {
        if self.client.store.level() == 0 {
            // A new handle learns of the inbox when it connects.
            self.client.link().await?;
        }
        if !self.is_usable() {
            return Ok(Vec::new());
        }
        let link = self.client.link().await?;
        let sql = format!("SELECT * FROM \"{}\".{}", self.inbox_schema(), call.invocation(call.arguments.len()));
        let rows = in_task(async move { link.promptly(link.rows(&sql, &call.typed_arguments())).await }).await;
        rows.map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => {
                let message =
                    "this role may not use the store's inbox; as its owner, run `kvdb queue install-inbox` again";
                Error::new(ErrorKind::PermissionDenied, message)
            }
            _ => error,
        })
    }
}

#[async_trait]
impl Inbox for SqlInbox {
    async fn install(&self, roles: &[&str]) -> Result<String> {
        let store = &self.client.config.schema;
        let inbox = self.inbox_schema();
        if inbox.len() > LONGEST_NAME {
            return Err(invalid(format!("the name `{inbox}` is too long for a schema; shorten the option `schema`")));
        }
        prepare::before_write(&self.client).await?;
        let link = self.client.link_for_writes().await?;
        let roles: Vec<String> = roles.iter().map(ToString::to_string).collect();
        let known = "SELECT min(name) AS unknown FROM unnest($1) AS name WHERE to_regrole(quote_ident(name)) IS NULL";
        let script = format!(
            "DO $install$ DECLARE owner oid := {}; space oid; BEGIN
                PERFORM pg_advisory_xact_lock(1802921058, hashtext('{inbox}'));
                space := to_regnamespace('\"{inbox}\"');
                IF space IS NULL THEN
                    EXECUTE format('CREATE SCHEMA %I AUTHORIZATION %s', '{inbox}', owner::regrole);
                ELSIF NOT {} AND (
                    EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = space AND deptype = 'n')
                    OR NOT pg_has_role((SELECT nspowner FROM pg_namespace WHERE oid = space), owner, 'USAGE')
                ) THEN
                    RAISE EXCEPTION 'the schema {inbox} belongs to another program or role; rename it' USING ERRCODE = 'KV003';
                END IF;
                PERFORM set_config('role', pg_get_userbyid(owner), true);
                SET LOCAL search_path = \"{inbox}\", pg_temp;
                SET LOCAL kvdb.store = '{store}';
                EXECUTE $script${}$script$;
            END $install$",
            owner_of(store),
            has_inbox(store),
            include_str!("../sql/inbox.sql"),
        );
        let allow = format!("SELECT count(\"{inbox}\".allow(name)) FROM unnest($1) AS name");
        let installing = async move {
            let row = link.row(known, &[(&roles, Type::TEXT_ARRAY)]).await?;
            if let Some(role) = column::<Option<&str>>(&row, "unknown")? {
                return Err(Error::invalid(format!("there is no role `{}`; create it first", role.escape_debug())));
            }
            link.execute(&script).await?;
            link.row(&allow, &[(&roles, Type::TEXT_ARRAY)]).await
        };
        in_task(installing).await?;
        self.client.store.note_inbox(true);
        Ok(inbox)
    }

    async fn counts(&self, prefix: &str) -> Result<Vec<InboxCount>> {
        let rows = self.call_inbox(Call::new("count_rows").with(prefix.to_owned(), Type::TEXT)).await?;
        if self.is_usable() {
            // A row disappears at its commit, but readers see its job only once that is on disk.
            self.client.ask(Call::new("publish")).await?;
        }
        let count = |row: &Row| {
            Ok(InboxCount {
                queue: column(row, "queue")?,
                waiting: column::<i64>(row, "waiting")?.unsigned_abs(),
                rejected: column::<i64>(row, "rejected")?.unsigned_abs(),
                last_row: column(row, "last_row")?,
                first_due: column(row, "first_due")?,
            })
        };
        rows.iter().map(count).collect()
    }

    async fn rows(&self, queue: &str) -> Result<Vec<InboxRow>> {
        let read = Call::new("read_rows").with(queue.to_owned(), Type::TEXT).number(ROWS).number(BYTES);
        let job = |row: &Row| {
            Ok(InboxRow {
                id: column(row, "id")?,
                value: column::<Option<&[u8]>>(row, "value")?.map(Bytes::copy_from_slice),
                key: column(row, "key")?,
                run_at: column(row, "run_at")?,
                priority: column(row, "priority")?,
                group: column(row, "group_name")?,
                keep_finished: Duration::from_secs(column::<i64>(row, "keep_seconds")?.unsigned_abs()),
            })
        };
        self.call_inbox(read.number(bigint(limits().value_bytes))).await?.iter().map(job).collect()
    }

    async fn commit(&self, txn: &NativeTxn, rows: &[i64]) -> Result<Option<NativeReply>> {
        check_txn(txn, &limits())?;
        prepare::before_write(&self.client).await?;
        let mut write = Program::new(txn)?.into_write(self.client.config.recovery_delay);
        write.call = write.call.consuming(rows);
        let reply = self.writer.write(Request::Call(write)).await?;
        (!reply.is_empty()).then(|| program::reply(txn, reply)).transpose()
    }

    async fn reject(&self, row: i64, reason: &str) -> Result<()> {
        let reason = reason.replace('\0', "\\0");
        self.call_inbox(Call::new("reject_row").number(row).with(reason, Type::TEXT)).await.map(drop)
    }

    fn arrivals(&self, queue: &str) -> BoxStream<'static, ()> {
        let hash = Sha256::digest(queue).first_chunk().copied().map(u32::from_be_bytes).unwrap_or_default();
        let client = Arc::clone(&self.client);
        let arrivals = stream::unfold(None, move |waker: Option<Waker>| {
            let client = Arc::clone(&client);
            async move {
                if let Some(waker) = &waker {
                    // A pooler may deliver no notifications.
                    let interval = if client.is_direct() { POLL } else { client.config.poll_interval };
                    let _ = tokio::time::timeout(interval, waker.woken()).await;
                }
                client.store.has_inbox.subscribe().wait_for(|has_inbox| *has_inbox).await.ok()?;
                Some(((), waker.or_else(|| Some(client.signal.register_hash(hash)))))
            }
        });
        arrivals.boxed()
    }
}
