//! Tests keys: how they are spelled and selected, when they count as absent, and those that other programs write.

mod absence;
pub(crate) mod foreign;
mod slashes;
mod text_prefixes;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[slashes::TESTS, text_prefixes::TESTS, absence::TESTS];
