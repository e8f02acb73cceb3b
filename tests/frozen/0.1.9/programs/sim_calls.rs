use std::time::Duration;

use kvdb::portworx::*;
use kvdb::sim::{Profile, Sim};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<()> {
    let sim = Sim::like(Profile::Etcd);
    let kv = sim.client_with("node-1", "", &Options::new())?;

    // A lock call outlasts an outage that is longer than the handle's timeout.
    sim.outage();
    let (lock, ()) = tokio::join!(kv.lock_with_id("volumes", "node-1"), async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        sim.recover();
    });
    kv.unlock(&lock?).await
}
