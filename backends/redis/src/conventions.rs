//! Defines the Redis store's URI syntax, environment variables and help text.

use kvdb_core::registry::{Conventions, Environment, UriPath, UriScheme};
use kvdb_core::{Options, Result};

use crate::backend::FACTORY;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions = Conventions::of(&FACTORY)
    .with_path(UriPath::Option("db"))
    .with_schemes(&[
        UriScheme::Flag { name: "rediss", option: "tls" },
        UriScheme::Flag { name: "valkeys", option: "tls" },
        UriScheme::Socket("unix"),
        UriScheme::Socket("redis+unix"),
        UriScheme::Socket("redis+socket"),
        UriScheme::Socket("valkey+unix"),
    ])
    .with_transport_path("sentinel", "master_name")
    .with_password_alone()
    .with_namespace_options(&["prefix"])
    .with_salvage(crate::salvage::SALVAGE)
    .with_environment(read_environment)
    .with_examples(&[("redis://h1:6379/0", "Redis or Valkey; the domain is ?domain=app")])
    // Read-only CLI commands must not create the store.
    .with_command_options(&[("create", "on-write")]);

kvdb_core::inventory::submit! { CONVENTIONS }

#[allow(clippy::unnecessary_wraps, reason = "the registry names the signature")]
fn read_environment(_: &[String], options: Options, environment: &Environment) -> Result<Options> {
    // `kvdb::connect` reads `KVDB_PASSWORD` only if a username is set. Most Redis servers need just a password, so the
    // variable is read here too.
    let password =
        ["KVDB_PASSWORD", "VALKEYCLI_AUTH", "REDISCLI_AUTH"].into_iter().find_map(|name| environment.get(name));
    Ok(match password.filter(|_| options.get("password").is_none()) {
        Some(password) => options.set("password", password),
        None => options,
    })
}
