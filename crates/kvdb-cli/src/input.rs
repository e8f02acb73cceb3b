//! Reads input with a size limit, and decodes the text encodings that editors and shells produce.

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

/// Returns text in UTF-8 or UTF-16 without its byte order mark. The error names the line.
pub(crate) fn text(bytes: Vec<u8>) -> Result<String, String> {
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=0x7f, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(&bytes, u16::from_be_bytes),
        _ => {
            let mut text = String::from_utf8(bytes).map_err(|error| {
                let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
                format!(
                    "line {}: expected UTF-8; save the text in that encoding",
                    valid.filter(|byte| **byte == b'\n').count() + 1
                )
            })?;
            if text.starts_with('\u{feff}') {
                text.remove(0);
            }
            Ok(text)
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| "the text begins as UTF-16, but is not; save it as UTF-8".to_owned())
}
