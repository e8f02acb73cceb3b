//! Programs of c97c4cc2 (0.1.4) run on the present libraries.

include!("../../runner.rs");

programs! {
    worker => ["welcome, ann"],
    exactly_once => [],
    delayed_job => [],
    retry_after => [],
    unique_jobs => ["exporting the data of ann"],
    priorities => [],
    rate_limit => [],
    outbox => [],
    circuit_breaker => [],
    cron_schedule => [],
    doc_examples => [],
    new_calls => [],
}

/// Only compiled, because it needs an etcd.
mod readme {
    include!("../programs/readme.rs");
}

/// Only compiled, because it runs until a signal.
mod service {
    include!("../programs/service.rs");
}
