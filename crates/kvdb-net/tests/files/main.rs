//! Tests reading certificate and password files in the forms that users have them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod passwords;
#[cfg(any(feature = "tls", feature = "tls-ring"))]
mod tls;
