// The names that the README's fragments use without defining them. `examples.rs` inserts each fragment at the mark below.
use kvdb::prelude::*;
use kvdb::recipes::*;

const DAY: std::time::Duration = std::time::Duration::from_secs(86_400);

struct Config {
    store: String,
    endpoints: Vec<String>,
}

async fn fragment(config: Config, kv: Handle, stop: tokio_util::sync::CancellationToken) -> kvdb::Result<()> {
    let lead = async |_: Term| Ok::<_, kvdb::Error>(());
    let report = async |_: OnceTurn| Ok::<_, kvdb::Error>(());
    let send = async |_: RunningJob| Ok::<_, kvdb::Error>(());
    let consume = async |_: Shard| Ok::<_, kvdb::Error>(());
    // FRAGMENT
    Ok(())
}
