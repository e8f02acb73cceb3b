use kvdb::prelude::*;
use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
struct Health {
    failures: AtomicU64,
}

impl Interceptor for Health {
    type Note = Instant;

    fn name(&self) -> &'static str {
        "health"
    }

    fn placement(&self) -> Placement {
        Placement::Observe
    }

    fn before<'a>(&'a self, _call: &Call<'_>) -> Before<'a, Instant> {
        Before::Go(Instant::now())
    }

    fn after(&self, started: Instant, call: &Call<'_>, end: &End<'_>) {
        if started.elapsed() > Duration::from_millis(500) {
            eprintln!("{} {:?} took {:?}", call.operation, call.key, started.elapsed());
        }
        if end.error.is_some() {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let health = Arc::new(Health::default());
    kv.wrap(health.clone())?;

    kv.add_wrapper("no-quorum", &Options::new())?;
    assert!(kv.put("a", "1").await.is_err());
    kv.remove_wrapper("no-quorum")?;
    kv.put("a", "1").await?;

    assert_eq!(health.failures.load(Ordering::Relaxed), 1);
    kv.close().await
}
