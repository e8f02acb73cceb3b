use bytes::Bytes;
use serde::Serialize;

use crate::types::to_json;
use crate::{IntoValue, Result};

/// A value as in portworx/kvdb: text and bytes are stored without encoding, anything else as JSON.
///
/// Text, bytes, numbers and `bool` are converted automatically. Use [`Value::json`] for everything else.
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
    /// Makes a JSON value of anything. If that is not possible, the call that gets the value fails with `Serialization`.
    /// Unlike in Go, a NaN or an infinite number is not an error: it is stored as `null`.
    ///
    /// This applies to text and bytes, too: `Value::json("a")` is stored with quotes, `Value::from("a")` without.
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

/// `nil` of the Go library: JSON `null`.
impl From<()> for Value {
    fn from((): ()) -> Self {
        Self::json(&())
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
as_json!(bool, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize, f32, f64);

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
