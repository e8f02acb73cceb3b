//! Tests how the engine uses leases (contract chapter 6).

mod races;
mod ttl;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[ttl::TESTS, races::TESTS];
