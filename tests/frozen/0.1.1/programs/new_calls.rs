use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use kvdb::backend::decorator::Decorator;
use kvdb::backend::{Backend, Feed, WatchSpec};
use kvdb::prelude::*;
use kvdb::recipes::{DeadJob, Election, ElectionOptions, LockInspector, Mirror, Queue, Transfer, TransferProgress};
use kvdb::{KVPair, StoreConfig};

async fn configuration() -> anyhow::Result<()> {
    let options = HashMap::from([("timeout".to_owned(), "30s".to_owned())]);
    let kv = StoreConfig::new("mem", "app", ["settings"], options).open().await?;
    let pair: KVPair = kv.put("color", "red").await?;

    let mut config: StoreConfig = "mem:settings".parse()?;
    config.domain = "app".to_owned();
    config.options = BTreeMap::from([("batch".to_owned(), "true".to_owned())]).into();
    assert_eq!(config.open().await?.get("color").await?.unwrap().value, pair.value);

    let options: Options = serde_json::from_str(r#"{"domain": "app", "timeout": 30}"#)?;
    assert!(kvdb::connect_with("mem:settings", options).await?.get("color").await?.is_some());
    let both: StoreConfig = serde_json::from_str(r#"{"url": "mem:", "name": "mem"}"#)?;
    assert!(both.open().await.unwrap_err().kind() == ErrorKind::InvalidConfig);
    Ok(())
}

async fn dead_jobs() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let queue = Queue::new(&kv, "mail").tries(1);
    let id = queue.put_value(&[1, 2]).await?;
    let job = queue.next().await?;
    assert_eq!(job.json::<Vec<u8>>()?, [1, 2]);
    assert!(job.valid_until() > Some(Instant::now()));
    assert!(Queue::is_claim(&format!("mail/claims/{id}")));
    assert!(job.fail_with("no mailbox").await?);

    let DeadJob { id: dead, value, failed_at, reason, .. } = queue.dead_jobs().await?.remove(0);
    assert_eq!((&dead, &value[..], reason.as_deref()), (&id, &b"[1,2]"[..], Some("no mailbox")));
    assert!(failed_at.is_some());
    queue.discard(&id).await?;
    assert_eq!(queue.discard(&id).await.unwrap_err(), ErrorKind::NotFound);
    Ok(())
}

async fn locks() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:locks").await?;
    let election = Election::new(&kv, "primary");
    let mut campaign = election.campaign("one:80", ElectionOptions::new().id("one")).await?;
    campaign.elected().await?;
    assert_eq!(election.candidates().await?[0].id, "one");

    let inner = kvdb::connect("mem:locks?domain=inner").await?;
    let _held = inner.lock("job").await?;
    let inspector = LockInspector::new(&kv);
    assert!(inspector.list().await?[0].delayed.is_empty());
    assert_eq!(inspector.other_domains().await?, ["inner"]);
    assert!(!inspector.scope().is_empty());

    let failed = kv.lock("report").run(async |_| Err::<(), _>(anyhow::anyhow!("no paper"))).await;
    assert_eq!(failed.unwrap_err().to_string(), "no paper");
    assert!(kv.lock_holder("report").await?.is_none());
    Ok(())
}

async fn copies() -> anyhow::Result<()> {
    let from = kvdb::connect("mem:").await?;
    assert_eq!(from.put_many([("old/a", "1"), ("old/b", "2")]).await?, 2);
    let lease = from.lease(std::time::Duration::from_secs(600)).keep_alive().await?;
    from.put("here", "").lease(&lease).await?;
    let to = kvdb::connect("mem:").await?;
    assert_eq!(Mirror::new(&from, &to).skip_leased().once().run().await?.leased, 1);
    assert_eq!(to.list("").names().await?, ["old/a", "old/b"]);

    let report = |step: &TransferProgress| assert!(step.deleted <= step.copied && step.copied <= step.keys);
    assert_eq!(Transfer::tree(&to, "old", "new").resume().on_progress(report).rename().await?.keys, 2);
    Ok(())
}

#[derive(Debug)]
struct Counted {
    store: Arc<dyn Backend>,
    watches: AtomicUsize,
}

impl Decorator for Counted {
    fn inner(&self) -> &dyn Backend {
        &*self.store
    }

    async fn watch(&self, spec: &WatchSpec) -> kvdb::Result<Feed> {
        self.watches.fetch_add(1, Ordering::Relaxed);
        self.store.watch(spec).await
    }
}

async fn decorator() -> anyhow::Result<()> {
    let store = kvdb_memory::FACTORY.open(&[], &Options::new()).await?;
    let counted = Arc::new(Counted { store, watches: AtomicUsize::new(0) });
    let kv = Handle::open("mem", counted.clone(), "app", &Options::new())?;
    let _changes = kv.watch_tree("config").await?;
    assert_eq!(counted.watches.load(Ordering::Relaxed), 1);
    Ok(())
}

fn main() -> anyhow::Result<()> {
    let store = kvdb::blocking::open(&"mem:".parse()?)?;
    store.handle().add_wrapper("logging", &Options::new())?;
    store.put("color", "red")?;
    store.close()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        configuration().await?;
        dead_jobs().await?;
        locks().await?;
        copies().await?;
        decorator().await
    })
}
