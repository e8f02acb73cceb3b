//! Detects that the store may have lost writes. The recovery delay itself is enforced by the store: see `sql/functions/failovers.sql`.
//!
//! The function `hello` returns a text that changes with each start of the server, promotion and restore. Every connection and
//! every keep-alive fetches it, and each change begins a new *epoch*, in which the engine rereads the keys of held locks and jobs.

use std::time::Duration;

use parking_lot::Mutex;

/// A replica that may be promoted has every write of this age.
pub(crate) const LONGEST_LAG: Duration = Duration::from_secs(30);

/// Counts a handle's epochs.
#[derive(Debug, Default)]
pub(crate) struct Epochs(Mutex<Epoch>);

#[derive(Debug, Default)]
struct Epoch {
    /// Empty until the handle has seen its store.
    name: Vec<u8>,
    number: u64,
}

impl Epochs {
    pub(crate) fn observe(&self, name: &[u8]) {
        let mut epoch = self.0.lock();
        if epoch.name != name {
            epoch.number += u64::from(!epoch.name.is_empty());
            epoch.name = name.to_owned();
        }
    }

    pub(crate) fn current(&self) -> u64 {
        self.0.lock().number
    }
}
