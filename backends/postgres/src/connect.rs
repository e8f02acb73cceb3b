//! Finds the host that takes writes.

use kvdb_net::Lookups;

/// What an attempt to connect asks of [`Lookups`]. Tests answer it without a resolver.
pub(crate) trait SlowLookups {
    fn were_slow_since(&self, start: tokio::time::Instant) -> bool;
    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send;
}

impl SlowLookups for Lookups {
    fn were_slow_since(&self, start: tokio::time::Instant) -> bool {
        Lookups::were_slow_since(self, start)
    }

    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send {
        Lookups::until_stuck(self, hosts)
    }
}
