use std::time::Duration;

use kvdb::portworx::*;

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::new().set("compat", "portworx");
    set_instance(new(stores::mem::Name, "pwx", &[], options, None).await?);
    let kv: Handle = instance().expect("the instance was set at startup");

    // A watch callback is synchronous. It receives the pair or the error, and returns an error to stop the watch.
    let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
    let on_change = move |_prefix: &str, _opaque: &(), change: Result<KVPair>| {
        sender.send(change?).map_err(|_| Error::new(ErrWatchStopped, "the receiver was dropped"))
    };
    let watch = kv.watch_tree("volumes/", 0, (), on_change).await?;
    let collector = new_updates_collector(&kv, "volumes/", 0).await?;

    // A lock call returns a guard instead of a pair. Dropping the guard also releases the lock.
    let try_duration = Duration::from_secs(600);
    let hold_duration = Duration::ZERO; // no limit
    let lock: LockGuard = kv.lock_with_timeout("volumes", "node-1", try_duration, hold_duration).await?;

    // Build a pair with `new`, because a struct literal doesn't compile. Indexes are `Revision`s, and values are `Bytes`.
    let created: KVPair = kv.create("volumes/1", "detached", 0).await?;
    let mut pair = KVPair::new("volumes/1", "attached");
    pair.modified_index = created.modified_index;
    let updated = kv.compare_and_set(&pair, KVModifiedIndex, None).await?;
    let stale = kv.compare_and_set(&pair, KVModifiedIndex, None).await;
    assert!(stale.is_err_and(|error| error == ErrModified));
    kv.unlock(&lock).await?;

    let change = changes.recv().await.expect("the watch is running");
    assert_eq!(change.action, KVCreate);
    assert_eq!(change.text(), Some("detached"));
    watch.cancel();

    // The collector runs in the background, so wait until it has seen the last write. Replaying is synchronous.
    while collector.replay_updates::<()>(&mut [])? < updated.modified_index {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    collector.stop();
    let mut replayed = Vec::new();
    let watch_cb: WatchCB<'_, ()> = Box::new(|_prefix, _opaque, change| {
        replayed.push(change?.value);
        Ok(())
    });
    let replay = ReplayCb { prefix: "volumes/".to_owned(), wait_index: created.modified_index, opaque: (), watch_cb };
    let reached: Revision = collector.replay_updates(&mut [replay])?;
    assert_eq!(replayed, ["attached"]);
    println!("replayed up to index {}", u64::from(reached));

    kv.close().await
}
