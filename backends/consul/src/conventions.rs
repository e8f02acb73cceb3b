//! Defines the Consul store's URI syntax, environment variables and help text.

use kvdb_core::registry::Conventions;

use crate::backend::FACTORY;
use crate::config::environment;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions = Conventions::of(&FACTORY)
    .with_environment(environment::read)
    .with_examples(&[("consul://h1:8500/app", "Consul; consul+https for TLS")]);

kvdb_core::inventory::submit! { CONVENTIONS }
