use bytes::Bytes;
use serde::Serialize;

use crate::types::to_json;
use crate::{IntoValue, Result};

/// A value to write. As in portworx/kvdb, strings and bytes are stored as they are, and anything else as JSON.
///
/// Strings, bytes, numbers and `bool` are converted automatically, and so is `()`, the equivalent of Go's `nil`, which
/// becomes JSON `null`. Use [`Value::json`] for other types.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// kv.put("name", "sda", 0).await?; // sda
/// kv.put("size", 10, 0).await?; // 10
/// kv.put("disks", Value::json(&["sda", "sdb"]), 0).await?; // ["sda","sdb"]
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Value(Result<Bytes>);

impl Value {
    /// Encodes any serializable value as JSON. If encoding fails, the method that you pass the value to returns
    /// `Serialization`. As in Go, NaN and infinite numbers cannot be encoded.
    ///
    /// Strings and bytes are encoded too: `Value::json("a")` is stored with quotes, and `Value::from("a")` without.
    #[must_use]
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Self {
        Self(to_json(value))
    }

    pub(super) fn into_bytes(self) -> Result<Bytes> {
        self.0
    }
}

impl<T: IntoValue> From<T> for Value {
    fn from(value: T) -> Self {
        Self(Ok(value.into_value()))
    }
}

macro_rules! as_json {
    ($($plain:ty),*) => {$(
        impl From<$plain> for Value {
            fn from(value: $plain) -> Self {
                Self::json(&value)
            }
        }
    )*};
}
as_json!((), bool, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize, f32, f64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_are_stored_as_they_are_anything_else_as_json() {
        #[derive(serde::Serialize)]
        struct Disk {
            name: String,
            size: u64,
        }
        for (value, stored) in [
            (Value::from("a \"b\""), &b"a \"b\""[..]),
            (Value::from(String::from("a")), b"a"),
            (Value::from(""), b""),
            (Value::from(vec![0, 255]), b"\x00\xff"),
            (Value::from(b"\xff"), b"\xff"),
            (Value::from(Bytes::from_static(b"x")), b"x"),
            (Value::from(12), b"12"),
            (Value::from(-1.5), b"-1.5"),
            (Value::from(true), b"true"),
            (Value::from(()), b"null"),
            (Value::json("a"), b"\"a\""),
            (Value::json(&[1, 2]), b"[1,2]"),
            (Value::json(&Disk { name: "sda".into(), size: 7 }), br#"{"name":"sda","size":7}"#),
        ] {
            assert_eq!(value.into_bytes().unwrap(), stored);
        }
    }
}
