use kvdb::prelude::*;
use std::time::Duration;

fn main() -> kvdb::Result<()> {
    let kv = kvdb::blocking::connect("mem:")?;
    let mut changes = kv.watch_tree("config")?;

    kv.put("config/color", "red")?;
    assert_eq!(kv.get("config/color")?.unwrap().text(), Some("red"));
    assert!(matches!(changes.next(), Some(Ok(Event::Put(_)))));

    let lock = kv.lock("nightly-job", Duration::from_secs(5))?; // waits for at most 5 s
    let fence = lock.guard().fence();
    kv.wait(|kv| async move { kv.put("job/result", "42").fenced_by(fence).await })?;
    lock.release()?;

    kv.close()
}
