//! Programs of cad3eea6 (0.1.8) run on the present libraries.

include!("../../runner.rs");

programs! {
    resumed_watch => ["handled orders/1", "handled orders/2", "handled the deletion of orders/1"],
    new_calls => [],
}
