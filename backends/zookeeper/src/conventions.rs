//! Defines the ZooKeeper store's URI syntax and its help text.

use kvdb_core::registry::{Conventions, ForeignDataOption};

use crate::backend::FACTORY;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions = Conventions::of(&FACTORY)
    .with_examples(&[("zk://h1:2181,h2/app", "ZooKeeper; zk+https for TLS")])
    .with_foreign_data(ForeignDataOption { name: "layout", shows: "plain", hides: "native" });

kvdb_core::inventory::submit! { CONVENTIONS }
