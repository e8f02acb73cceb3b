//! Tests the table of events and effects in `docs/running_commands.md`. A test that covers a row has the row's number
//! at the start of its name.

mod exits;
mod handlers;
mod harness;
mod lock_loss;
mod outages;
mod signals;
mod terminal;
mod workers;
