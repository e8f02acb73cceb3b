use bytes::Bytes;

/// A string or byte sequence that can be stored as a value without encoding.
///
/// Owned buffers are moved, and a `&Bytes` shares its buffer. Arrays and other borrowed values are copied once.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// kv.put("text", "hello").await?;
/// kv.put("bytes", vec![0, 255]).await?;
/// kv.put_value("json", &[1, 2]).await?; // anything else: as JSON
/// # Ok(()) }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither text nor bytes",
    note = "to store it as JSON, derive `serde::Serialize` and call `put_value`; where a call has no such form, pass `serde_json::to_vec(&value)?`",
    note = "with `kvdb::portworx`, derive `serde::Serialize` and pass `Value::json(&value)`",
    note = "numbers can be stored as text with `.to_string()`"
)]
pub trait IntoValue {
    /// Returns the bytes to store.
    fn into_value(self) -> Bytes;
}

macro_rules! moved {
    ($($owned:ty),*) => {$(
        impl IntoValue for $owned {
            fn into_value(self) -> Bytes {
                self.into()
            }
        }
    )*};
}
moved!(Bytes, String, Vec<u8>, Box<[u8]>);

impl IntoValue for &Bytes {
    fn into_value(self) -> Bytes {
        self.clone()
    }
}

macro_rules! copied {
    ($($borrowed:ty),*) => {$(
        impl IntoValue for $borrowed {
            fn into_value(self) -> Bytes {
                Bytes::copy_from_slice(self.as_ref())
            }
        }
    )*};
}
copied!(&str, &String, &[u8], &Vec<u8>);

impl<const N: usize> IntoValue for &[u8; N] {
    fn into_value(self) -> Bytes {
        self.as_slice().into_value()
    }
}

impl<const N: usize> IntoValue for [u8; N] {
    fn into_value(self) -> Bytes {
        self.as_slice().into_value()
    }
}
