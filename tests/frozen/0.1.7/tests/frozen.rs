//! Programs of 31fd0032 (0.1.7) run on the present libraries.

include!("../../runner.rs");

programs! {
    own_wrapper => [],
    restored_source => [],
    new_calls => ["the trimming has changed"],
}
