use kvdb::prelude::*;
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let job = kv.lock("nightly-job").id("host-7").wait(Duration::from_secs(5)).run(async |fence| {
        let result: u32 = "42".parse()?;
        kv.put_value("job/result", &result).fenced_by(&fence).await?;
        anyhow::Ok(())
    });
    job.await
}
