use kvdb::prelude::*;
use kvdb::recipes::Queue;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let mail = Queue::new(&kv, "mail");
    let id = mail.after(3 * DAY).put_value("remind ann").await?; // or `.at(time)`
    assert_eq!(mail.stats().await?.scheduled, 1);

    // Ann has replied in time.
    assert!(mail.cancel(&id).await?);
    assert!(mail.is_empty().await?);
    Ok(())
}
