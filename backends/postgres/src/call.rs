//! Calls of the store's functions, and the rows that they return.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvdb_core::{Entry, Key, KeyRange, LeaseId, Result, Revision};
use kvdb_net::{ByAge, compacted, future_revision, half_open};
use tokio_postgres::Row;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

use crate::config::KEY_BYTES;
use crate::error::empty_table;

/// A call to one of the store's SQL functions.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) function: &'static str,
    pub(crate) arguments: Vec<(Arc<dyn ToSql + Sync + Send>, Type)>,
    /// The revision after which a call of `changes` reads.
    pub(crate) after: Option<i64>,
    filter: Filter,
}

/// What the statement removes from the function's rows. Filtering in the statement works at every schema level.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Filter {
    Nothing,
    Values,
    /// All but the newest or oldest entries of one list. The last four arguments belong to this filter.
    ByAge,
    /// Nothing. The function returns a number, and the statement adds the store's [epoch](crate::connection::recovery) as the row's value.
    NothingWithEpoch,
    /// Nothing. The function returns a boolean, and the statement adds 2 if the store has an inbox.
    NothingWithInbox,
    /// Everything, unless the rows of the inbox in the last argument exist. The statement deletes them if `write` succeeds.
    UnlessConsumed,
}

/// Calls with the same id have the same statement.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct StatementId {
    function: &'static str,
    filter: Filter,
}

impl Call {
    pub(crate) fn new(function: &'static str) -> Self {
        Self { function, arguments: Vec::new(), after: None, filter: Filter::Nothing }
    }

    /// Starts a call of `changes` with its first arguments.
    pub(crate) fn changes(after: Position, bounds: &Bounds) -> Self {
        let call = Self::new("changes").number(after.revision).with(after.index, Type::INT4).bounds(bounds);
        Self { after: Some(after.revision), ..call }
    }

    pub(crate) fn with(mut self, value: impl ToSql + Sync + Send + 'static, r#type: Type) -> Self {
        self.arguments.push((Arc::new(value), r#type));
        self
    }

    /// Returns whether the function can wait for the disk itself.
    pub(crate) fn can_flush(&self) -> bool {
        ["write", "put"].contains(&self.function)
    }

    /// Sets whether a write is sent alone. If it is, the function itself waits for the disk.
    pub(crate) fn alone(mut self, alone: bool) -> Self {
        if self.can_flush() {
            self.arguments.insert(0, (Arc::new(alone), Type::BOOL));
        }
        self
    }

    pub(crate) fn number(self, value: impl Into<Option<i64>>) -> Self {
        self.with(value.into(), Type::INT8)
    }

    pub(crate) fn bytes(self, value: impl Into<Bytes>) -> Self {
        self.with(Blob(value.into()), Type::BYTEA)
    }

    pub(crate) fn bounds(self, bounds: &Bounds) -> Self {
        self.bytes(bounds.first.clone()).bytes(bounds.until.clone())
    }

    pub(crate) fn flag(self, value: bool) -> Self {
        self.with(value, Type::BOOL)
    }

    pub(crate) const fn without_values(mut self) -> Self {
        self.filter = Filter::Values;
        self
    }

    pub(crate) const fn with_epoch(mut self) -> Self {
        self.filter = Filter::NothingWithEpoch;
        self
    }

    pub(crate) const fn with_inbox(mut self) -> Self {
        self.filter = Filter::NothingWithInbox;
        self
    }

    /// Makes a call of `write` consume rows of the inbox.
    pub(crate) fn consuming(mut self, rows: &[i64]) -> Self {
        self.filter = Filter::UnlessConsumed;
        self.with(rows.to_vec(), Type::INT8_ARRAY)
    }

    /// Applies the hint to the list numbered `op`, unless that list is truncated. Call this after adding all
    /// arguments.
    pub(crate) fn only_by_age(mut self, op: i32, by_age: Option<ByAge>) -> Self {
        let Some(ByAge { keys, until, is_oldest }) = by_age else { return self };
        self.filter = Filter::ByAge;
        let direction = if is_oldest { 1 } else { -1 };
        self.with(op, Type::INT4).number(direction).number(number(until)).number(bigint(keys))
    }

    pub(crate) const fn statement_id(&self) -> StatementId {
        StatementId { function: self.function, filter: self.filter }
    }

    /// Returns the reply that an empty store would send, or `None` if the call needs a real store.
    pub(crate) fn on_empty_store(&self) -> Option<Vec<ReplyRow>> {
        let horizon = ReplyRow { modified: Some(1), created: Some(1), ..ReplyRow::new(0, 0, 1) };
        match self.function {
            "get" | "read_horizon" | "changes" | "compact" => Some(vec![horizon]),
            "list" => Some(vec![horizon, ReplyRow::new(1, 0, 0)]),
            "keep_lease" | "lease_info" => Some(Vec::new()),
            _ => None,
        }
    }

    /// Returns whether this maintenance call can block on writers or a replica, as a write does.
    pub(crate) fn waits_like_a_write(&self) -> bool {
        ["compact", "kvdb_rewrite", "kvdb_trim", "publish"].contains(&self.function)
    }

    /// Returns the function's name with this many parameters.
    pub(crate) fn invocation(&self, parameters: usize) -> String {
        let parameters: Vec<String> = (1..=parameters).map(|number| format!("${number}")).collect();
        format!("{}({})", self.function, parameters.join(","))
    }

    pub(crate) fn typed_arguments(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        self.arguments.iter().map(|(value, r#type)| (&**value as _, r#type.clone())).collect()
    }

    /// Builds the SQL statement. Its last parameter is a *tag*, which is echoed in the last column of each row to match the
    /// reply to its call. If the function returns no rows, the statement returns one row with only the tag.
    pub(crate) fn sql(&self, schema: &str) -> String {
        let own = match self.filter {
            Filter::ByAge => self.arguments.len() - 4,
            Filter::UnlessConsumed => self.arguments.len() - 1,
            _ => self.arguments.len(),
        };
        let call = format!("\"{schema}\".{}", self.invocation(own));
        let tag = format!("RIGHT JOIN (SELECT ${} AS tag) AS tag", self.arguments.len() + 1);
        // `session::has_call` finds a call by the beginning of its statement, which can be a comment.
        let select = |value| {
            format!(
                "-- {call}\nSELECT op, part, number, key, {value}, modified, created, version, lease, ttl, tag FROM"
            )
        };
        match self.filter {
            Filter::Nothing => format!("SELECT * FROM {call} {tag} ON true"),
            Filter::Values => format!("{} {call} {tag} ON true", select("NULL::bytea")),
            Filter::NothingWithEpoch => format!(
                "-- {call}\nSELECT 0, 0, number, NULL::bytea, textsend(store), NULL::bigint, NULL::bigint, NULL::bigint,
                    NULL::bigint, NULL::bigint, tag
                FROM {call} AS number CROSS JOIN \"{schema}\".hello() {tag} ON true"
            ),
            Filter::NothingWithInbox => {
                format!("-- {call}\nSELECT {call}::int + 2 * {}::int, ${}", has_inbox(schema), own + 1)
            }
            Filter::UnlessConsumed => format!(
                "{} (
                    SELECT written.* FROM \"{schema}_inbox\".hold_rows(${rows}, $1) AS alone CROSS JOIN LATERAL {} AS written
                    WHERE CASE WHEN op = 0 AND part = 1 THEN \"{schema}_inbox\".delete_rows(${rows}) ELSE true END
                ) AS written {tag} ON true",
                select("value"),
                call.replacen("($1,", "(alone,", 1),
                rows = own + 1,
            ),
            Filter::ByAge => {
                let [op, direction, until, keys] = [own + 1, own + 2, own + 3, own + 4];
                format!(
                    "{} (
                        SELECT *, bool_or(op = ${op} AND part = 1) OVER () AS is_cut,
                            row_number() OVER (
                                PARTITION BY op, part, created <= ${until} ORDER BY created * ${direction}, key DESC
                            ) AS place
                        FROM {call} WITH ORDINALITY
                    ) AS found {tag} ON op <> ${op} OR part <> 2 OR is_cut OR (created <= ${until} AND place <= ${keys})
                    ORDER BY ordinality",
                    select("value")
                )
            }
        }
    }
}

/// Returns the SQL condition that the store in `schema` has an inbox. It reads only the catalog. Clients run the inbox's functions, so
/// it must belong to the store's owner.
pub(crate) fn has_inbox(schema: &str) -> String {
    format!(
        "(EXISTS (SELECT FROM pg_proc inbox JOIN pg_namespace home ON home.oid = inbox.pronamespace
            WHERE inbox.proname = 'hold_rows' AND home.nspname = '{schema}_inbox'
                AND pg_has_role(inbox.proowner, {owner}, 'USAGE') AND pg_has_role(home.nspowner, {owner}, 'USAGE')))",
        owner = owner_of(schema)
    )
}

/// Returns the SQL expression for the id of the role that owns the store in `schema`.
pub(crate) fn owner_of(schema: &str) -> String {
    format!(
        "(SELECT min(store.proowner) FROM pg_proc store JOIN pg_namespace its ON its.oid = store.pronamespace
            WHERE store.proname = 'begin_write' AND its.nspname = '{schema}')"
    )
}

/// A `bytea` argument that avoids an extra copy.
#[derive(derive_more::Debug)]
#[debug("Blob({} bytes)", _0.len())]
pub(crate) struct Blob(pub(crate) Bytes);

impl ToSql for Blob {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(r#type: &Type) -> bool {
        *r#type == Type::BYTEA
    }

    to_sql_checked!();
}

/// A row of the type `answer`; `sql/001.sql` describes its columns.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyRow {
    pub(crate) op: i32,
    pub(crate) part: i32,
    pub(crate) number: Option<i64>,
    pub(crate) key: Option<Key>,
    pub(crate) value: Option<Bytes>,
    modified: Option<i64>,
    created: Option<i64>,
    version: Option<i64>,
    lease: Option<i64>,
    ttl: Option<i64>,
}

impl ReplyRow {
    pub(crate) fn new(op: i32, part: i32, number: i64) -> Self {
        Self { op, part, number: Some(number), ..Self::default() }
    }

    /// Returns whether a row has the tag of this call, see [`Call::sql`].
    pub(crate) fn has_tag(row: &Row, tag: i64) -> bool {
        row.try_get(row.len().saturating_sub(1)).is_ok_and(|found: i64| found == tag)
    }

    /// Reads a row. Returns `None` for one that has only the tag.
    pub(crate) fn read(row: &Row) -> Result<Option<Self>, tokio_postgres::Error> {
        let bytes = |column| Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(Bytes::copy_from_slice));
        // A function that returns nothing has one empty row.
        if row.len() < 10 {
            let number = match row.columns().first().map(|column| column.type_()) {
                Some(&Type::INT8) => row.try_get(0)?,
                Some(&Type::INT4) => row.try_get::<_, Option<i32>>(0)?.map(i64::from),
                Some(&Type::BOOL) => row.try_get::<_, Option<bool>>(0)?.map(i64::from),
                _ => None,
            };
            return Ok(Some(Self { number, ..Self::default() }));
        }
        let Some(op) = row.try_get(0)? else { return Ok(None) };
        Ok(Some(Self {
            op,
            part: row.try_get(1)?,
            number: row.try_get(2)?,
            key: bytes(3)?.map(Key::new),
            value: bytes(4)?,
            modified: row.try_get(5)?,
            created: row.try_get(6)?,
            version: row.try_get(7)?,
            lease: row.try_get(8)?,
            ttl: row.try_get(9)?,
        }))
    }

    /// Converts the row to an entry. `key` and `value` supply what the client already knows.
    pub(crate) fn entry(self, key: Key, value: Option<Bytes>) -> Entry {
        Entry {
            key: self.key.unwrap_or(key),
            value: value.or(self.value).unwrap_or_default(),
            created: revision(self.created),
            modified: revision(self.modified),
            version: self.version.map(i64::unsigned_abs),
            lease: self.lease.map(LeaseId::Number),
            ttl: duration(self.ttl),
        }
    }

    /// Returns which revisions can be read, from the first row of a read.
    ///
    /// # Errors
    /// `Unavailable` if there is no newest revision, as during a restore.
    pub(crate) fn horizon(&self) -> Result<Horizon> {
        if self.number.is_none() {
            return Err(empty_table("flushed"));
        }
        Ok(Horizon { newest: revision(self.number), oldest: revision(self.modified), pruned: revision(self.created) })
    }

    /// Whether this is the first row of a read at a revision that the store has skipped.
    pub(crate) const fn is_of_lost_revision(&self) -> bool {
        self.version.is_some()
    }

    /// Whether this is the last row of a write that has waited for the disk.
    pub(crate) fn is_on_disk(&self) -> bool {
        self.op == 0 && self.version == Some(1)
    }

    /// If this is a write's last row, returns a random number that changes when the server crashes or fails over. The write
    /// may have been lost if `publish` returns a different number.
    pub(crate) fn life(&self) -> Option<i64> {
        self.ttl.filter(|_| self.op == 0)
    }

    /// Whether this is the last row of a write, and no other client watches.
    pub(crate) fn is_unwatched(&self) -> bool {
        self.op == 0 && self.created == Some(1)
    }

    pub(crate) fn modified(&self) -> Revision {
        revision(self.modified)
    }

    pub(crate) fn ttl(&self) -> Option<Duration> {
        duration(self.ttl)
    }
}

/// Which revisions can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// The last revision that is on disk.
    pub(crate) newest: Revision,
    /// The oldest revision that new reads may request.
    pub(crate) oldest: Revision,
    /// The oldest revision whose rows all still exist. Running lists and watches can read back to it.
    pub(crate) pruned: Revision,
}

impl Horizon {
    /// Returns the revision to read at.
    ///
    /// # Errors
    /// Returns `FutureRevision` or `Compacted` if `at` is outside the history.
    pub(crate) fn readable(&self, at: Option<Revision>) -> Result<Revision> {
        match at {
            None => Ok(self.newest),
            Some(at) if at > self.newest => Err(future_revision(self.newest)),
            Some(at) if at < self.oldest => Err(compacted(self.oldest)),
            Some(at) => Ok(at),
        }
    }
}

/// Identifies a change in the log.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) revision: i64,
    /// Orders the changes of one revision.
    pub(crate) index: i32,
}

impl Position {
    pub(crate) const fn end_of(revision: i64) -> Self {
        Self { revision, index: i32::MAX }
    }
}

/// A range of keys that includes `first` and excludes `until`.
#[derive(Debug)]
pub(crate) struct Bounds {
    pub(crate) first: Vec<u8>,
    pub(crate) until: Vec<u8>,
}

/// Converts a range. An unbounded end becomes a value that sorts after every key.
pub(crate) fn bounds(range: &KeyRange) -> Bounds {
    let (first, until) = half_open(range);
    Bounds { first, until: until.unwrap_or_else(|| vec![u8::MAX; KEY_BYTES + 1]) }
}

pub(crate) fn revision(number: Option<i64>) -> Revision {
    Revision::new(number.unwrap_or_default().unsigned_abs())
}

pub(crate) fn number(revision: Revision) -> i64 {
    bigint(revision.get())
}

/// Converts an unsigned number to a `bigint`, saturating at `i64::MAX`.
pub(crate) fn bigint(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(crate) fn duration(milliseconds: Option<i64>) -> Option<Duration> {
    milliseconds.map(|milliseconds| Duration::from_millis(u64::try_from(milliseconds).unwrap_or_default()))
}
