//! Programs of 122a1166 (0.1.11) run on the present libraries.

include!("../../runner.rs");

programs! {
    readme => [],
}
