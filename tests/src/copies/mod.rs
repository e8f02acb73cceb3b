//! Tests the ways to copy keys: dumps, restores and mirrors.

pub mod dumps;
mod expiring;
pub mod mirror;
mod restore;
mod restore_rule;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[
    mirror::ownership::TESTS,
    mirror::writers::TESTS,
    restore::TESTS,
    restore_rule::TESTS,
    expiring::TESTS,
    dumps::TESTS,
];
