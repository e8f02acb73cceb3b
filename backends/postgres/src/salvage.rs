//! Moves an incomplete store out of the way, by renaming its schema.

use std::sync::Arc;

use kvdb_core::registry::Salvage;
use kvdb_core::{ErrorKind, Options, Result};
use kvdb_net::invalid;

use crate::config::read_config;
use crate::connection::client::Client;
use crate::connection::link::{Link, column};
use crate::error::INCOMPLETE;

pub(crate) const SALVAGE: Salvage = Salvage {
    is_damage: |error| *error == ErrorKind::Unavailable && error.message().contains(INCOMPLETE),
    set_aside: |endpoints, options, suffix| Box::pin(set_aside(endpoints, options, suffix)),
};

/// The most bytes of an identifier.
pub(crate) const LONGEST_NAME: usize = 63;

async fn set_aside(endpoints: Vec<String>, options: Options, suffix: String) -> Result<String> {
    let client = Arc::new(Client::new(&endpoints, &read_config(&options)?, |_| ())?);
    let link = client.connect_to_primary().await?;
    let schema = &link.schema;
    refuse_foreign_tables(&link).await?;
    let start = schema.get(..LONGEST_NAME.saturating_sub(suffix.len() + 1)).unwrap_or(schema);
    let name = format!("{start}_{suffix}");
    link.execute(&format!("ALTER SCHEMA \"{schema}\" RENAME TO \"{name}\"")).await?;
    Ok(format!("the schema `{name}`, with its grants; grant the new store to the same roles"))
}

/// Fails if an application keeps its own tables in the store's schema, because it would no longer find them.
async fn refuse_foreign_tables(link: &Link) -> Result<()> {
    let schema = &link.schema;
    let sql = format!(
        "SELECT min(relname::text) AS name FROM pg_class JOIN pg_namespace space ON space.oid = relnamespace
        WHERE nspname = '{schema}' AND relkind IN ('r', 'p', 'v', 'm', 'f')
            AND relname NOT IN ('log', 'head', 'flushed', 'leases', 'deadlines', 'meta', 'lost', 'entries', 'kvdb_copy')"
    );
    let row = link.row(&sql, &[]).await?;
    let Some(name) = column::<Option<&str>>(&row, "name")? else { return Ok(()) };
    Err(invalid(format!(
        "schema `{schema}` also has `{}`, which is not kvdb's; move it to another schema first",
        name.escape_debug()
    )))
}
