//! Programs of 4b1e41c9 (0.1.9) run on the present libraries.

include!("../../runner.rs");

programs! {
    portworx => [],
    new_calls => [],
    sim_calls => [],
}
