//! Decorators of a backend: shared views, removed capabilities, tighter limits and faults.

mod break_lists;
mod faulty;
mod limited;
mod noted;
mod shared;
mod without;

pub use break_lists::BreakLists;
pub use faulty::{Fault, Faulty};
pub use kvdb_sim::inject::Call;
pub use limited::Limited;
pub(crate) use noted::{LastCall, Noted};
pub use shared::Shared;
pub use without::Without;
