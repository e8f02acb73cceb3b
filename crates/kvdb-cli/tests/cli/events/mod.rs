//! The table of events and effects in `docs/running_commands.md`. The name of each test begins with its row.

mod exits;
mod handlers;
mod harness;
mod lock_loss;
mod outages;
mod signals;
mod terminal;
mod workers;
