//! Programs of ff4da9ad (0.1.5) run on the present libraries.

include!("../../runner.rs");

programs! {
    trial => [],
    simulated_delay => [],
    unique_jobs => ["exporting the data of ann"],
    priorities => [],
    rate_limit => [],
    circuit_breaker => [],
    cron_schedule => [],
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
