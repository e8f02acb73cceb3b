//! Programs of 48c1b1e (0.1.1) run on the present libraries.

include!("../../runner.rs");

programs! {
    readme => [r#"watch: Some("blue")"#, r#"snapshot: Some("red")"#, "run 1"],
    blocking => [],
    from_portworx => [],
    lock_run => [],
    election_run => [],
    run_transaction => [],
    many_keys => [],
    static_handle => [],
    doc_examples => ["0 keys left out"],
    new_calls => [],
    sim_failover => [],
    sim_random_faults => [],
    sim_calls => [],
}
