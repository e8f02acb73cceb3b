//! A hash whose results are stored or shared between processes, and therefore never change.

/// Returns the 64-bit FNV-1a hash, with its upper half folded into the lower one.
#[must_use]
pub fn stable_hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, step);
    // The low bits of FNV depend only on the low bits of each byte.
    hash ^ (hash >> 32)
}
