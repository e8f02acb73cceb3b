//! Programs of 9a4aa40d (0.1.10) run on the present libraries.

include!("../../runner.rs");

programs! {
    new_calls => [],
}
