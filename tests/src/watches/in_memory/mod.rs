//! Tests watches.

mod readers;
