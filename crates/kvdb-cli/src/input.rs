//! Reads input with a size limit.

use std::io::{self, Read};

/// Reads to the end. Returns `None` as soon as there are more than `limit` bytes.
pub(crate) fn read_at_most(reader: impl Read, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let mut content = Vec::new();
    let mut reader = reader.take(u64::try_from(limit).unwrap_or(u64::MAX));
    reader.read_to_end(&mut content)?;
    // Read the extra byte separately, because appending it to `content` could double the allocation.
    let is_longer = content.len() == limit && io::copy(&mut reader.into_inner().take(1), &mut io::sink())? > 0;
    Ok((!is_longer).then_some(content))
}
