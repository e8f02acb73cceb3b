//! Programs of a6208cdc (0.1.3) run on the present libraries.

include!("../../runner.rs");

programs! {
    leader => [],
    worker => ["welcome, ann"],
    periodic_job => [],
    doc_examples => [],
    new_calls => [],
    sim_failover => [],
    sim_seeds => [],
}

/// Only compiled, because it needs an etcd.
mod readme {
    include!("../programs/readme.rs");
}

/// Only compiled, because it runs until a signal.
mod service {
    include!("../programs/service.rs");
}
