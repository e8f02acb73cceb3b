//! The engine's random numbers. The simulator can seed them for one thread, so that a run can be repeated.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

thread_local! {
    static SEEDED: RefCell<Weak<Mutex<StdRng>>> = const { RefCell::new(Weak::new()) };
}

/// Keeps the random numbers of a thread seeded until it is dropped.
#[derive(Debug)]
pub struct Seeded {
    _generator: Arc<Mutex<StdRng>>,
}

/// Seeds the random numbers of this thread. A thread that is seeded already continues its sequence, because a second start
/// would repeat ids that are in use.
#[must_use]
pub fn seed_thread(seed: u64) -> Seeded {
    SEEDED.with_borrow_mut(|seeded| {
        let generator = seeded.upgrade().unwrap_or_else(|| Arc::new(Mutex::new(StdRng::seed_from_u64(seed))));
        *seeded = Arc::downgrade(&generator);
        Seeded { _generator: generator }
    })
}

/// Returns a random number of a range that is not empty.
pub fn within<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    match SEEDED.try_with(|seeded| seeded.borrow().upgrade()) {
        Ok(Some(generator)) => generator.lock().unwrap_or_else(PoisonError::into_inner).random_range(range),
        _ => rand::random_range(range),
    }
}
