//! How URIs of this store are read, and its help.

use kvdb_core::registry::Conventions;

use crate::backend::FACTORY;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions =
    Conventions::of(&FACTORY).with_examples(&[("mem:", "in memory; lost when the command ends")]);

kvdb_core::inventory::submit! { CONVENTIONS }
