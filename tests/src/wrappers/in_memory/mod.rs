//! Tests wrappers and decorators.

mod decorator;
mod names;
mod no_quorum;
