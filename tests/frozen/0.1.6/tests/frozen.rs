//! Programs of 85b554df (0.1.6) run on the present libraries.

include!("../../runner.rs");

programs! {
    trial => [],
    reindex => ["indexing None"],
    seats => [],
    migration_gate => [],
    new_calls => [],
}
