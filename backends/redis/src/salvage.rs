//! Moves the remaining keys of a damaged store out of the way.

use kvdb_core::registry::Salvage;
use kvdb_core::{Error, ErrorKind, Options, Result};
use redis::cmd;

use crate::config::settings;
use crate::connection::client::Client;
use crate::connection::info::ServerInfo;
use crate::error::DAMAGED;
use crate::script::Values;

pub(crate) const SALVAGE: Salvage = Salvage {
    // Another program's keys are reported as corruption too, but they are not ours to move.
    is_damage: |error| *error == ErrorKind::Corrupt && error.message().starts_with(DAMAGED),
    set_aside: |endpoints, options, suffix| Box::pin(set_aside(endpoints, options, suffix)),
};

/// A full server must run this too, because eviction is a common cause of the damage.
const SCRIPT: &str = concat!("#!lua flags=allow-oom\n", include_str!("salvage.lua"));

async fn set_aside(endpoints: Vec<String>, options: Options, suffix: String) -> Result<String> {
    let client = Client::new(settings(&endpoints, &options)?);
    let keys = &client.settings.keys;
    // The new names keep the part in braces, and so their slot in a cluster.
    let new_names = keys.each_ref().map(|key| format!("{key}:{suffix}"));
    let mut command = cmd("EVAL");
    command.arg(SCRIPT).arg(2 * keys.len()).arg(keys).arg(&new_names);
    let primary = client.connect_to_primary().await?;
    // Move nothing if the new store would be refused.
    ServerInfo::read(&primary).await?.check_eviction(&client.settings.config)?;
    let moved = Values::of(primary.ask(&command).await?)?.read_all(Values::text)?;
    if moved.is_empty() {
        return Err(Error::new(ErrorKind::Modified, "the store is no longer damaged, so nothing was moved; try again"));
    }
    Ok(format!("the Redis keys {}", moved.join(", ")))
}
