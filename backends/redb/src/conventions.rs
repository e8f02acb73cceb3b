//! How URIs of this store are read, and its help.

use kvdb_core::registry::{Conventions, UriPath};

use crate::backend::FACTORY;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions = Conventions::of(&FACTORY)
    .with_path(UriPath::File)
    .with_examples(&[("redb:app.redb", "a file; one process at a time can open it")]);

kvdb_core::inventory::submit! { CONVENTIONS }
