//! Defines the memory store's URI syntax and its help text.

use kvdb_core::registry::Conventions;

use crate::backend::FACTORY;

/// The memory store's URI conventions, as submitted to the registry.
pub static CONVENTIONS: Conventions =
    Conventions::of(&FACTORY).with_examples(&[("mem:", "in memory; lost when the command ends")]);

kvdb_core::inventory::submit! { CONVENTIONS }
