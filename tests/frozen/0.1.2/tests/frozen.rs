//! Programs of 35e664a (0.1.2) run on the present libraries.

include!("../../runner.rs");

programs! {
    readme => [r#"watch: Some("blue")"#, r#"snapshot: Some("red")"#, "run 1"],
    nightly_report => [],
    migration_gate => ["migrating: create the table", "migrating: add an index", "a serves", "b serves"],
    try_lock => [],
    fenced_jobs => [],
    shard_router => [],
    doc_examples => [],
    new_calls => [],
    sim_seeds => [],
}
