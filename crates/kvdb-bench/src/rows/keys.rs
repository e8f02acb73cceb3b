//! The keys and values of all rows, and loops that use them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::Failure;
use crate::pairs::Work;

/// How many keys a store has.
pub(super) const KEYS: usize = 100_000;
/// The domain of all handles.
pub(super) const DOMAIN: &str = "bench";

/// The keys in a random order, which is the same in every run.
pub(super) fn shuffled() -> Vec<String> {
    let mut keys: Vec<_> = (0..KEYS).map(key).collect();
    keys.shuffle(&mut StdRng::seed_from_u64(10));
    keys
}

/// The n-th key, relative to the domain.
pub(super) fn key(n: usize) -> String {
    format!("config/service-{n:06}/replicas")
}

/// 100 bytes, a typical size for configuration.
pub(super) fn value() -> Bytes {
    Bytes::from(vec![b'v'; 100])
}

/// Repeats `operation` for the window. Reads the clock only after every 256 operations.
pub(super) fn busy(window: Duration, mut operation: impl FnMut() -> Result<(), Failure>) -> Result<Work, Failure> {
    let end = Instant::now() + window;
    let mut operations = 0;
    while Instant::now() < end {
        for _ in 0..256 {
            operation()?;
        }
        operations += 256;
    }
    Ok(Work::Operations(operations))
}

/// Like [`busy`], for an async operation.
pub(super) async fn busy_async(
    window: Duration,
    mut operation: impl AsyncFnMut() -> Result<(), Failure>,
) -> Result<Work, Failure> {
    let end = Instant::now() + window;
    let mut operations = 0;
    while Instant::now() < end {
        for _ in 0..256 {
            operation().await?;
        }
        operations += 256;
    }
    Ok(Work::Operations(operations))
}

/// The next key; the first one follows the last.
pub(super) fn next<'a>(keys: &'a [String], at: &mut usize) -> &'a str {
    *at = (*at + 1) % keys.len();
    keys.get(*at).map_or("", String::as_str)
}
