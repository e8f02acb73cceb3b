//! Inspects, creates and migrates a store's tables and functions. A store's *level* says which release last defined them.
//!
//! A migration runs the [`STEPS`] that the store lacks, and then installs all [`FUNCTIONS`].

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::invalid;

use crate::call::has_inbox;
use crate::connection::link::{Link, column};
use crate::connection::session;
use crate::error::{INCOMPLETE, NOTICE, empty_table};

/// The level that this release creates. `kvdb_level` in `sql/functions/store.sql` returns the same number.
const LEVEL: usize = 6;

/// The changes to tables and rows that a level needs.
struct Step {
    level: usize,
    sql: &'static str,
}

/// A store runs each step once, so a change to a released step would never reach it.
const STEPS: &[Step] = &[
    Step { level: 1, sql: include_str!("../../sql/001.sql") },
    Step { level: 2, sql: include_str!("../../sql/002.sql") },
    Step { level: 6, sql: include_str!("../../sql/006.sql") },
];

/// Every function of the store, and what follows their installation. A change to a released function needs a new [`LEVEL`].
const FUNCTIONS: &str = concat!(
    include_str!("../../sql/functions/store.sql"),
    include_str!("../../sql/functions/failovers.sql"),
    include_str!("../../sql/functions/commits.sql"),
    include_str!("../../sql/functions/writes.sql"),
    include_str!("../../sql/functions/reads.sql"),
    include_str!("../../sql/functions/deadlines.sql"),
    include_str!("../../sql/functions/leases.sql"),
    include_str!("../../sql/functions/upkeep.sql"),
    include_str!("../../sql/finish.sql"),
);

/// The level that has `kvdb_put_set`.
pub(crate) const PUT_SET_LEVEL: usize = 6;

/// The level that has the recovery delay, and whose `hello` describes the copy of the store.
pub(crate) const RECOVERY_LEVEL: usize = 5;

/// The level that clients read but do not write, because its functions cannot delete old history.
pub(crate) const READ_ONLY_LEVEL: usize = 1;

/// The version that `hello` returns. Unlike the level, it increases only if older clients can no longer use the store.
const VERSION: i32 = 1;

/// What a schema contains.
#[derive(Default)]
pub(crate) struct Found {
    /// It is 0 if there is no store.
    pub(crate) level: usize,
    /// Whether the role has the rights of the store's owner.
    is_owner: bool,
    /// One of the objects in a schema that has no store.
    other: Option<String>,
    /// The text that names the store's [epoch](crate::connection::recovery).
    pub(crate) epoch: Option<String>,
    /// The store's first revision, if it was created at [`RECOVERY_LEVEL`] or later.
    pub(crate) created: Option<i64>,
    /// Whether a client has written to this copy of the store since its server started. A subscription doesn't count.
    pub(crate) is_written_here: bool,
    pub(crate) has_inbox: bool,
}

impl Found {
    /// Fails with `InvalidConfig` if the schema belongs to another program.
    pub(crate) fn unless_foreign(self, schema: &str) -> Result<Self> {
        let Some(other) = &self.other else { return Ok(self) };
        Err(invalid(format!(
            "schema `{schema}` has objects of another program, such as {}, and a store needs a schema of its own: \
             set the option `schema` to a new name",
            other.escape_debug()
        )))
    }
}

/// Returns the query for [`Found`]. It reads only the catalog, because a function or table with one of our names may belong
/// to an app. Valid schema names need no escaping.
fn catalog(schema: &str) -> String {
    format!(
        "SELECT pg_is_in_recovery() AS replica, space.oid AS space, pg_get_userbyid(own.proowner)::text AS owner,
            pg_has_role(own.proowner, 'USAGE') IS TRUE AS is_owner,
            CASE WHEN own.oid IS NULL THEN 0 ELSE coalesce((
                SELECT substring(prosrc FROM '[0-9]+')::int FROM pg_proc
                WHERE pronamespace = space.oid AND proname = 'kvdb_level'
            ), 1) END AS level,
            CASE WHEN own.oid IS NULL THEN (
                SELECT pg_describe_object(classid, objid, 0) FROM pg_depend
                WHERE refclassid = 'pg_namespace'::regclass AND refobjid = space.oid AND deptype = 'n' LIMIT 1
            ) END AS other,
            own.oid IS NULL AND EXISTS (
                SELECT FROM pg_proc WHERE pronamespace = space.oid AND proname = 'kvdb_life'
            ) AS has_remains, {} AS has_inbox
        FROM (SELECT) AS one LEFT JOIN pg_namespace space ON nspname = '{schema}'
        LEFT JOIN pg_proc own ON pronamespace = space.oid AND proname = 'begin_write' AND prosrc LIKE '%1802921058%'",
        has_inbox(schema)
    )
}

/// Checks that the server accepts writes, and that this library can use the store in the schema, if there is one.
///
/// # Errors
/// Returns `Unavailable` for a replica or an incomplete store. `PermissionDenied` and `InvalidConfig` name the next step.
pub(crate) async fn inspect(link: &Link) -> Result<Found> {
    let schema = &link.schema;
    let row = link.row(&catalog(schema), &[]).await?;
    if column(&row, "replica")? {
        link.leave();
        return Err(Error::new(
            ErrorKind::Unavailable,
            "the server is a read-only replica: name the primary, or all servers of the cluster",
        ));
    }
    // The dump of an earlier level doesn't know the newer functions, so `pg_restore --clean` leaves them behind.
    if column(&row, "has_remains")? {
        let message = format!(
            "{INCOMPLETE}: the schema `{schema}` has only some of its functions. Wait if a restore is running, or else drop the \
             schema and restore it again"
        );
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    let level = usize::try_from(column::<i32>(&row, "level")?).unwrap_or_default();
    let found = Found { level, is_owner: column(&row, "is_owner")?, other: column(&row, "other")?, ..Found::default() };
    if level == 0 {
        return Ok(found);
    }
    let facts = if level < RECOVERY_LEVEL { "NULL" } else { "store" };
    let sql = format!(
        "SELECT version, store, ({facts}::json ->> 'created')::bigint AS created,
            ({facts}::json ->> 'is_written_here')::bool IS TRUE AS is_written_here
        FROM \"{schema}\".hello()"
    );
    let hello = link.row(&sql, &[]).await?;
    let version = column::<Option<i32>>(&hello, "version")?.ok_or_else(|| empty_table("meta"))?;
    if version > VERSION {
        return Err(invalid(format!(
            "the store in schema `{schema}` has version {version}, and this program knows {VERSION}: update the program"
        )));
    }
    Ok(Found {
        epoch: column(&hello, "store")?,
        created: column(&hello, "created")?,
        is_written_here: column(&hello, "is_written_here")?,
        has_inbox: column(&row, "has_inbox")?,
        ..found
    })
}

/// The error for a store that is missing and may not be created.
pub(crate) fn not_found(schema: &str) -> Error {
    Error::new(
        ErrorKind::StoreNotFound,
        format!("the database has no store in schema `{schema}`: open it once with `create=true` as its owner"),
    )
}

/// The error for a write at [`READ_ONLY_LEVEL`], or for a claim below [`RECOVERY_LEVEL`].
pub(crate) fn not_migrated(schema: &str, level: usize) -> Error {
    let refused = if level == READ_ONLY_LEVEL {
        "a write"
    } else {
        "a lock, a job or another claim, which a failover could give two holders"
    };
    let message = format!(
        "the store in schema `{schema}` is at level {level}, and must be migrated before {refused}: as its owner, run \
         `kvdb --store 'postgres://OWNER@HOST/DATABASE?schema={schema}&create=true' ls`"
    );
    Error::new(ErrorKind::ReadOnly, message)
}

/// Creates a missing store, or migrates an old one.
pub(crate) async fn provide(link: &Link, found: Found) -> Result<Found> {
    if found.level > 0 { migrate(link, found).await } else { create(link).await }
}

async fn create(link: &Link) -> Result<Found> {
    warn_of_publications(link).await?;
    if let Err(error) = run_steps(link, 0).await {
        // A single-transaction restore hides its schema until it commits. The steps wait for that commit, and then collide
        // with it.
        return match inspect(link).await {
            Ok(found) if found.level > 0 => Ok(found),
            Err(unavailable) if unavailable == ErrorKind::Unavailable && !link.is_closed() => Err(unavailable),
            _ => Err(error),
        };
    }
    inspect(link).await?.unless_foreign(&link.schema)
}

/// Migrates an old store if the role owns it. A store that cannot be migrated now keeps its level.
async fn migrate(link: &Link, found: Found) -> Result<Found> {
    if found.level >= LEVEL || !found.is_owner {
        return Ok(found);
    }
    if let Err(error) = run_steps(link, 1).await {
        tracing::warn!(
            target: NOTICE,
            "the store in schema `{}` was not migrated: {}; open it again with `create=true`",
            link.schema,
            error.message()
        );
    }
    inspect(link).await
}

/// Runs the missing steps in one statement, so that a stalled client holds no lock. Concurrent migrations wait for each
/// other. Does nothing if the store is below `lowest_level` by then, so that a migration never creates a store.
async fn run_steps(link: &Link, lowest_level: usize) -> Result<()> {
    session::check_progress(link).await?;
    let schema = &link.schema;
    let catalog = catalog(schema);
    let step =
        |Step { level, sql }: &Step| format!("IF present.level < {level} THEN EXECUTE $step${sql}$step$; END IF;");
    let steps: String = STEPS.iter().map(step).collect();
    let sql = format!(
        "-- \"{schema}\".migrate()
        DO $steps$ DECLARE present record; BEGIN
            PERFORM pg_advisory_xact_lock(1802921058, hashtext('{schema}'));
            {catalog} INTO present;
            IF present.other IS NOT NULL OR present.level < {lowest_level} OR present.level >= {LEVEL} THEN RETURN; END IF;
            IF present.space IS NULL THEN CREATE SCHEMA \"{schema}\"; END IF;
            IF present.owner <> current_user THEN PERFORM set_config('role', present.owner, true); END IF;
            SET LOCAL search_path = \"{schema}\", pg_temp;
            SET LOCAL lock_timeout = '1500ms';
            {steps}
            PERFORM set_config('kvdb.earlier_functions', coalesce(jsonb_object_agg(oid::text, xmin::text), '{{}}')::text, true)
                FROM pg_proc WHERE pronamespace = present.space;
            EXECUTE $step${FUNCTIONS}$step$;
            -- The functions switch it off, and a crash must not take the store from a client behind a pooler.
            SET LOCAL synchronous_commit = local;
        END $steps$"
    );
    link.execute(&sql).await
}

/// Warns before the store is created, because a handle that loses the reply to that cannot tell who has created it.
async fn warn_of_publications(link: &Link) -> Result<()> {
    let schema = &link.schema;
    // A rejected statement closes a pooled connection, so the privilege is checked first.
    let privilege = link.row("SELECT has_table_privilege('pg_publication', 'SELECT') AS is_visible", &[]).await?;
    if !column(&privilege, "is_visible")? {
        return Ok(());
    }
    // `pg_depend` has the schemas of a publication, and unlike `pg_publication_namespace`, it exists before PostgreSQL 15.
    let sql = format!(
        "SELECT min(pubname::text) AS name FROM pg_publication WHERE puballtables OR EXISTS (
            SELECT FROM pg_depend of_publication JOIN pg_depend of_schema USING (classid, objid)
                JOIN pg_namespace space ON space.oid = of_schema.refobjid AND nspname = '{schema}'
            WHERE of_publication.refobjid = pg_publication.oid
        )"
    );
    if let Some(name) = column::<Option<&str>>(&link.row(&sql, &[]).await?, "name")? {
        tracing::warn!(
            target: NOTICE,
            "the publication `{}` includes the new tables of schema `{schema}`, and its subscribers halt until they have \
             them, too: run the output of `pg_dump --schema-only --schema={schema}` on each subscriber",
            name.escape_debug()
        );
    }
    Ok(())
}
