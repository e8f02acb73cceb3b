//! The `Flags` of a key. kvdb writes a random number there, from a range that tells it from other programs' flags.

use std::ops::Range;

/// The range lies below 2^53, so that clients with signed or floating-point numbers can read the flags too. It is far from small
/// numbers, powers of two and timestamps.
const OWN: Range<u64> = 0x1b_6b00_0000_0000..0x1b_6c00_0000_0000;

/// Returns the flags for a write.
pub(crate) fn random() -> u64 {
    rand::random_range(OWN)
}

/// Returns whether these flags come from [`random`].
pub(crate) fn are_random(flags: u64) -> bool {
    OWN.contains(&flags)
}
