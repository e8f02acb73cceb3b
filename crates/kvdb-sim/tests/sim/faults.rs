//! Each fault, as the test of an app uses it.

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::recipes::Queue;
use kvdb_sim::{Fault, Profile, Sim};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

async fn next_value(watch: &mut Watch) -> Result<String> {
    Ok(watch.next().await.unwrap()?.pair().unwrap().text().unwrap().to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_cut_stops_calls_keep_alives_and_watches_until_it_is_healed() -> Result<()> {
    let sim = Sim::new();
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    let (lock, mut watch) = (a.lock("job").await?, a.watch_key("k").await?);
    sim.cut("a");
    b.put("k", "1").await?;
    assert!(a.get("k").await.unwrap_err().is_transient());
    assert_eq!(lock.lost().await, ErrorKind::LockLost);
    assert!(timeout(100 * SECOND, watch.next()).await.is_err());
    let _next = b.try_lock("job").await?;
    sim.heal("a");
    assert_eq!(next_value(&mut watch).await?, "1");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_delayed_write_arrives_after_its_timeout() -> Result<()> {
    let sim = Sim::new();
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    sim.delay("a", 60 * SECOND);
    assert_eq!(a.put("k", "late").await.unwrap_err().retry(), Retry::Ambiguous);
    assert!(b.get("k").await?.is_none());
    sleep(60 * SECOND).await;
    assert!(b.get("k").await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_hides_one_applied_write() -> Result<()> {
    for profile in Profile::ALL {
        let sim = Sim::like(*profile);
        let a = sim.client("a")?;
        sim.lose_next_reply("a");
        assert!(a.get("k").await?.is_none());
        assert_eq!(a.put("k", "1").await.unwrap_err().retry(), Retry::Ambiguous);
        assert!(a.get("k").await?.is_some());
        a.put("k", "2").await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_lock_of_a_crashed_client_is_free_after_its_ttl_its_slack_and_its_lock_delay() -> Result<()> {
    for profile in Profile::ALL {
        let sim = Sim::like(*profile);
        let a = sim.client("a")?;
        let began = Instant::now();
        let lock = a.lock("job").await?;
        sim.crash("a");
        assert_eq!(a.get("k").await.unwrap_err(), ErrorKind::Closed);
        drop((lock, a));
        let again = sim.client("a")?;
        let _lock = again.lock("job").await?;
        let least = if *profile == Profile::Consul { 32 } else { 16 } * SECOND;
        let free = began.elapsed();
        assert!(least <= free && free <= least + again.limits().ttl_slack + SECOND, "{profile:?}: {free:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn only_the_lock_delay_protects_a_holder_whose_lease_ends_early() -> Result<()> {
    for (profile, is_protected) in [(Profile::Consul, true), (Profile::Etcd, false)] {
        let sim = Sim::like(profile);
        let (a, b) = (sim.client("a")?, sim.client("b")?);
        let lock = a.lock("job").await?;
        let promised = Instant::from(lock.valid_until().unwrap());
        sim.end_leases("a");
        let _next = b.lock("job").await?;
        assert_eq!(Instant::now() >= promised, is_protected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_outage_refuses_calls_and_expires_nothing() -> Result<()> {
    let sim = Sim::new();
    let a = sim.client("a")?;
    a.put("k", "1").ttl(5 * SECOND).await?;
    sim.outage();
    assert_eq!(sim.client("late")?.put("x", "1").await.unwrap_err(), ErrorKind::Unavailable);
    sleep(60 * SECOND).await;
    sim.recover();
    assert!(a.get("k").await?.is_some() && a.get("x").await?.is_none());
    sleep(5 * SECOND).await;
    assert!(a.get("k").await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_compaction_ends_a_watch_that_is_behind() -> Result<()> {
    let sim = Sim::like(Profile::Etcd);
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    let mut watch = a.watch_key("k").await?;
    sim.cut("a");
    b.put("k", "1").await?;
    b.put("k", "2").await?;
    sim.compact();
    sim.heal("a");
    assert!(matches!(next_value(&mut watch).await.unwrap_err().kind(), ErrorKind::Compacted { .. }));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_writes_take_values_and_locks_back_but_not_revisions() -> Result<()> {
    let sim = Sim::like(Profile::Postgres);
    let (a, b) = (sim.client("a")?, sim.client("b")?);
    a.put("k", "kept").await?;
    a.put("k", "lost").await?;
    let lock = a.lock("job").await?;
    assert_eq!(sim.lose_writes(2), 2);
    assert_eq!(b.get("k").await?.unwrap().text(), Some("kept"));
    assert!(b.try_lock("job").await?.fencing_token() > lock.fencing_token());
    assert_eq!(a.put("k", "old").fenced_by(&lock).await.unwrap_err(), ErrorKind::LockLost);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_profile_refuses_what_its_store_refuses_and_its_watches_skip_states() -> Result<()> {
    let sim = Sim::like(Profile::ZooKeeper);
    let kv = sim.client("a")?;
    assert!(matches!(kv.put("k", "1").ttl(10 * SECOND).await.unwrap_err().kind(), ErrorKind::Unsupported { .. }));
    assert!(matches!(kv.lock("job").ttl(SECOND).await.unwrap_err().kind(), ErrorKind::TtlNotSupported { .. }));
    assert!(matches!(kv.put("k", vec![0; 1 << 20]).await.unwrap_err().kind(), ErrorKind::TooLarge { .. }));
    let mut watch = kv.watch_key("k").await?;
    kv.put("k", "skipped").await?;
    kv.put("k", "last").await?;
    assert_eq!(next_value(&mut watch).await?, "last");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_comes_again_after_the_ttl_of_its_queue() -> Result<()> {
    let sim = Sim::new();
    let queue = Queue::new(&sim.client("a")?, "mail").ttl(3600 * SECOND);
    queue.put("hello").await?;
    let began = Instant::now();
    queue.next().await?.fail();
    assert_eq!(queue.next().await?.attempt, 2);
    assert!(began.elapsed() >= 3600 * SECOND);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_other_worker_gets_a_job_before_its_valid_until() -> Result<()> {
    for profile in Profile::ALL {
        let sim = Sim::like(*profile);
        let ttl = 20 * SECOND;
        let (a, b) = (Queue::new(&sim.client("a")?, "mail").ttl(ttl), Queue::new(&sim.client("b")?, "mail"));
        a.put("hello").await?;
        let job = a.next().await?;
        let valid_until = || job.valid_until().map(Instant::from);
        // Keep-alives move it, and never further than one TTL.
        for _ in 0..60 {
            let left = valid_until().unwrap() - Instant::now();
            assert!(ttl / 2 < left && left <= ttl, "{profile:?}: {left:?}");
            sleep(SECOND).await;
        }
        sim.cut("a");
        sleep(SECOND).await;
        let promised = valid_until().unwrap();
        assert_eq!(b.next().await?.attempt, 2);
        assert!(Instant::now() >= promised, "{profile:?}");
        job.lost().await;
        assert_eq!(valid_until(), None, "{profile:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_report_has_the_seed_and_each_fault_with_its_time() -> Result<()> {
    let sim = Sim::with_seed(Profile::Consul, 7);
    let a = sim.client("a")?;
    sleep(2 * SECOND).await;
    sim.cut("a");
    sim.random_faults(&[Fault::Outage], 30 * SECOND).await;
    a.put("healed", "yes").await?;
    let report = sim.into_report();
    assert!(
        report.starts_with("kvdb::sim: Sim::with_seed(Profile::Consul, 7)\n     2.000 s  cut(\"a\")\n"),
        "{report}"
    );
    assert!(report.contains("outage()"), "{report}");
    Ok(())
}

#[tokio::test(start_paused = true)]
#[should_panic = r#"no client is called "b"; `Sim::client` has opened ["a"]"#]
async fn a_fault_of_an_unknown_client_fails_the_test() {
    let sim = Sim::new();
    let _a = sim.client("a").unwrap();
    sim.cut("b");
}

#[tokio::test(start_paused = true)]
async fn a_second_simulation_does_not_repeat_the_ids_of_the_first() -> Result<()> {
    let first = Sim::new();
    let a = first.client("a")?;
    let lease = a.lease(10 * SECOND).await?;
    let second = Sim::new();
    assert_ne!(second.client("a")?.lease(10 * SECOND).await?.id, lease.id);
    Ok(())
}
