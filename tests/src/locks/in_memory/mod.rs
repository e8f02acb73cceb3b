//! Tests locks.

mod fatal_callback;
mod lost;
mod outages;
mod probes;
mod queue;
