//! Reads input with a size limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The most that the CLI reads for one value, unless the store is known to take more.
pub(crate) const VALUE_BYTES: usize = 256 << 20;

/// Reads to the end. Returns `None` as soon as there are more than `limit` bytes.
pub(crate) fn read_at_most(reader: impl Read, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let mut content = Vec::new();
    let mut reader = reader.take(u64::try_from(limit).unwrap_or(u64::MAX));
    reader.read_to_end(&mut content)?;
    // Read the extra byte separately, because appending it to `content` could double the allocation.
    let is_longer = content.len() == limit && io::copy(&mut reader.into_inner().take(1), &mut io::sink())? > 0;
    Ok((!is_longer).then_some(content))
}

/// Reads a file that holds one value. `known` is a size that the store is known to accept.
pub(crate) fn read_value_file(path: &Path, known: usize) -> io::Result<Vec<u8>> {
    let limit = VALUE_BYTES.max(known);
    let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {} MiB", limit >> 20));
    read_at_most(File::open(path)?, limit)?.ok_or_else(too_large)
}
