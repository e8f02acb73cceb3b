//! Defines the file store's URI syntax and its help text.

use kvdb_core::options;
use kvdb_core::registry::{Conventions, UriPath};

use crate::backend::FACTORY;
use crate::config::RedbConfig;

/// The conventions of this store in the registry.
pub static CONVENTIONS: Conventions = Conventions::of(&FACTORY)
    .with_path(UriPath::File)
    .with_option_names(options::names::<RedbConfig>)
    .with_salvage(crate::salvage::SALVAGE)
    .with_examples(&[("redb:app.redb", "a file, which the processes of this machine share")])
    // The CLI reads most pages and values only once, so large caches would waste memory.
    .with_command_options(&[("shared", "auto"), ("cache_bytes", "16777216"), ("cached_rows", "16384")]);

kvdb_core::inventory::submit! { CONVENTIONS }
