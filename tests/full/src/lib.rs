//! This package only selects features. It is not a default member, so `cargo test` builds `kvdb-tests` without a network
//! client, and `cargo test --workspace` builds it with every store and test program.
