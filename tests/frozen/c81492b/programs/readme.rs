use kvdb::prelude::*;
use std::time::Duration;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?; // a file: "redb:app.redb"
    let mut changes = kv.watch_tree("config").await?;

    let pair = kv.put("config/greeting", "hello").await?;
    kv.put("config/greeting", "good day").if_unchanged(&pair).await?;
    let stale = kv.put("config/greeting", "hi").if_unchanged(&pair).await;
    assert_eq!(*stale.unwrap_err().kind(), ErrorKind::Modified);

    for expected in ["hello", "good day"] {
        let Some(Event::Put(seen)) = changes.next().await.transpose()? else { panic!("a change went missing") };
        assert_eq!(seen.text(), Some(expected));
    }

    kv.put("session/42", "here").ttl(Duration::from_secs(30)).await?;
    let lock = kv.lock("job").id("me").wait(Duration::from_secs(5)).await?;
    kv.put("job/result", "42").fence(&lock).await?; // refused once the lock is lost
    lock.release().await?;
    kv.close().await // gives back what is held
}
