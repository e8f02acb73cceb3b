//! Tests the rules in chapter 13 of the contract under seeded faults. `KVDB_SEEDS` sets the number of seeds for each
//! profile.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use kvdb::prelude::*;
use kvdb_compat::code_server::{self, LockLoss, LockManager};
use kvdb_compat::hmetcd::{KVC_KEYCHANGE_PUT, Kvi};
use kvdb_compat::libkv::{self, KvStore, Store};
use kvdb_sim::{Fault, Profile, Seeds, Sim};
use tokio::time::{Instant, sleep, timeout};

const CLIENTS: [&str; 3] = ["a", "b", "c"];
const FAULTS_LAST: Duration = Duration::from_secs(90);

/// So long after the faults, no request is still delayed and each client has noticed that the store is back.
const CALM: Duration = Duration::from_secs(40);

/// The TTL of a temporary key.
const TTL: Duration = Duration::from_secs(10);

/// Time for the few round trips that a limit of the contract does not count.
const ROUND_TRIPS: Duration = Duration::from_millis(100);

/// One seed.
struct Run<'a> {
    sim: &'a Sim,
    /// No fault hits this client.
    witness: Handle,
    clients: [Handle; 3],
    end: Instant,
}

impl Run<'_> {
    fn has_faults(&self) -> bool {
        Instant::now() < self.end
    }

    fn client(&self) -> Handle {
        self.clients[0].clone()
    }
}

/// Runs `test` during the usual faults, late writes and `more`. A test that waits for something in vain fails as hanging.
fn under_faults(more: &[Fault], test: impl AsyncFn(&Run<'_>) -> Result<()>) {
    let count = std::env::var("KVDB_SEEDS").map_or(2, |count| count.parse().unwrap());
    let faults = [Fault::USUAL, &[Fault::LateWrite], more].concat();
    for profile in Profile::ALL {
        Seeds::new(*profile).count(count).limit(Duration::from_secs(900)).run(async |sim| {
            let witness = sim.client("witness")?;
            sim.spare("witness");
            let clients = CLIENTS.map(|name| sim.client(name).unwrap());
            let run = Run { sim, witness, clients, end: Instant::now() + FAULTS_LAST };
            tokio::join!(biased; sim.random_faults(&faults, FAULTS_LAST), test(&run)).1
        });
    }
}

async fn pause(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Repeats a call until it has no transient error.
async fn patiently<T>(call: impl AsyncFn() -> Result<T>) -> Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_transient() => pause(1).await,
            result => return result,
        }
    }
}

async fn until_value(kv: &Kvi, key: &str, value: &str) -> Result<()> {
    while kv.get(key).await?.0 != value {
        pause(1).await;
    }
    Ok(())
}

/// Contract 13.2.
#[test]
fn tas_and_transaction_tell_the_truth_about_a_write_or_fail() {
    under_faults(&[], async |run| {
        let witness = Kvi::over(run.witness.clone());
        let write = async |(name, kv): (&str, &Handle)| {
            let kv = Kvi::over(kv.clone());
            for number in (0..).take_while(|_| run.has_faults()) {
                let [key, refused] = ["key", "refused"].map(|kind| format!("{kind}/{name}/{number}"));
                witness.store(&key, "idle").await?;
                let result = match number % 2 {
                    0 => kv.tas(&key, "idle", "busy").await,
                    _ => kv.transaction(&key, "=", "idle", &key, "busy", &refused, "yes").await,
                };
                match result {
                    Ok(holds) => assert!(holds && witness.get(&key).await?.0 == "busy", "{key}: {holds}"),
                    Err(error) => assert!(error.is_transient(), "{error}"),
                }
                pause(3).await;
            }
            Ok::<_, Error>(())
        };
        try_join_all(CLIENTS.into_iter().zip(&run.clients).map(write)).await?;
        sleep(CALM).await;
        assert_eq!(run.witness.count("refused").await?, 0, "a transaction has run twice");
        Ok(())
    });
}

/// Contract 13.3.
#[test]
fn a_temporary_key_is_restored_until_its_program_crashes() {
    under_faults(&[Fault::EndedLeases], async |run| {
        let kv = Kvi::over(run.client());
        let witness = Kvi::over(run.witness.clone());
        kv.temp_key("alive").await?;
        while run.has_faults() {
            witness.delete("alive").await?;
            until_value(&witness, "alive", "1").await?;
            witness.store("alive", "of the witness").await?;
            until_value(&witness, "alive", "1").await?;
            pause(5).await;
        }
        sleep(CALM).await;
        assert!(witness.get("alive").await?.1);
        run.sim.crash("a");
        sleep(TTL + run.witness.limits().ttl_slack + ROUND_TRIPS).await;
        assert!(!witness.get("alive").await?.1, "the key has outlived its TTL and the slack");
        Ok(())
    });
}

/// Contract 13.3.
#[test]
fn a_temporary_key_is_not_kept_after_a_delete_or_a_store_even_if_that_call_failed() {
    under_faults(&[Fault::EndedLeases], async |run| {
        let kv = Kvi::over(run.client());
        let mut stored = Vec::new();
        for number in (0..).take_while(|_| run.has_faults()) {
            let key = format!("alive/{number}");
            kv.temp_key(&key).await?;
            pause(3).await;
            match if number % 2 == 0 { kv.store(&key, "stays").await } else { kv.delete(&key).await } {
                Ok(()) if number % 2 == 0 => stored.push(key),
                Ok(()) => assert_eq!(run.witness.get(&key).await?, None),
                Err(error) => assert!(error.is_transient(), "{error}"),
            }
        }
        sleep(CALM + TTL + run.witness.limits().ttl_slack).await;
        let left = run.witness.list("alive").await?;
        assert!(left.iter().all(|pair| pair.lease.is_none() && pair.text() == Some("stays")), "{left:?}");
        assert!(stored.iter().all(|key| left.iter().any(|pair| pair.key == *key)), "{stored:?}, but {left:?}");
        Ok(())
    });
}

/// Returns whether a handle that has taken the lock still holds it, as far as it knows.
fn holds(kv: &Kvi) -> bool {
    matches!(kv.dist_timed_lock(0).now_or_never(), Some(Err(error)) if error == ErrorKind::LockHeld)
}

/// Contract 13.4.
#[test]
fn one_handle_at_a_time_has_the_lock_and_each_gets_it_again_after_the_faults() {
    under_faults(&[], async |run| {
        let holders: RefCell<BTreeMap<&str, Kvi>> = RefCell::default();
        let work = async |(name, kv): (&'static str, &Handle)| {
            let kv = Kvi::over(kv.clone());
            for number in 0.. {
                let is_last = !run.has_faults();
                let is_timed = number % 2 == 1;
                let result = if is_timed { kv.dist_timed_lock(5).await } else { kv.dist_lock().await };
                if let Err(error) = result {
                    let is_over = is_timed && matches!(error.kind(), ErrorKind::LockTimeout { .. });
                    assert!(is_over || error.is_transient() || error == ErrorKind::LockLost, "{name}: {error}");
                    pause(1).await;
                    continue;
                }
                holders.borrow_mut().insert(name, kv.clone());
                assert!(holders.borrow().values().filter(|kv| holds(kv)).count() <= 1, "{name} is a second holder");
                pause(if number % 3 == 0 && !is_last { 20 } else { 2 }).await;
                holders.borrow_mut().remove(name);
                assert!(kv.dist_unlock().await.err().is_none_or(|error| error.is_transient()));
                kv.dist_unlock().await?;
                if is_last {
                    break;
                }
            }
            Ok::<_, Error>(())
        };
        try_join_all(CLIENTS.into_iter().zip(&run.clients).map(work)).await.map(drop)
    });
}

/// Contract 13.4.
#[test]
fn only_a_timed_lock_gives_up_waiting() {
    under_faults(&[Fault::EndedLeases], async |run| {
        let holder = Kvi::over(run.witness.clone());
        holder.dist_lock().await?;
        let kv = Kvi::over(run.client());
        let limit = Duration::from_secs(3);
        let gives_up_within = async |most: Duration| {
            let began = Instant::now();
            let error = kv.dist_timed_lock(limit.as_secs()).await.unwrap_err();
            let is_over = matches!(error.kind(), ErrorKind::LockTimeout { .. }) && began.elapsed() >= limit;
            assert!(is_over || error.is_transient() || error == ErrorKind::LockLost, "{error}");
            assert!(began.elapsed() <= most + ROUND_TRIPS, "{error} after {:?}", began.elapsed());
            is_over
        };
        while run.has_faults() {
            // To enter the queue and to leave it are calls with the handle's timeout of 10 s.
            gives_up_within(limit + Duration::from_secs(20)).await;
            pause(1).await;
        }
        sleep(CALM).await;
        assert!(gives_up_within(limit).await);
        let unlock = async {
            // Other locks give up after 300 s.
            pause(310).await;
            holder.dist_unlock().await
        };
        tokio::try_join!(biased; kv.dist_lock(), unlock).map(drop)
    });
}

/// Contract 8.18.
#[tokio::test(start_paused = true)]
async fn only_a_timed_lock_gives_up_during_a_recovery_delay() -> Result<()> {
    // Other locks give up after 300 s.
    let delay = Duration::from_secs(400);
    let sim = Sim::like(Profile::Redis);
    let kv = Kvi::over(sim.client_with("a", "", &Options::new().set("recovery_delay", delay.as_secs()))?);
    let began = Instant::now();
    assert_eq!(kv.dist_timed_lock(3).await.unwrap_err(), ErrorKind::LockTimeout { holder: None });
    assert_eq!(began.elapsed().as_secs(), 3);
    kv.dist_lock().await?;
    assert!(began.elapsed() >= delay);
    Ok(())
}

/// Contract 13.5.
#[test]
fn a_callback_gets_the_changes_in_order_and_none_after_its_cancel() {
    under_faults(&[], async |run| {
        let kv = Kvi::over(run.client());
        let start = async || {
            let seen = Arc::<Mutex<Vec<u32>>>::default();
            let note = |_: &str, value: &str, _, seen: &Arc<Mutex<Vec<u32>>>| {
                seen.lock().unwrap().push(value.parse().unwrap());
                true
            };
            let watch = kv.watch_with_cb("key", KVC_KEYCHANGE_PUT, note, Arc::clone(&seen)).await?;
            Ok((watch, seen))
        };
        let (watch, seen) = patiently(&start).await?;
        let (cancelled, seen_before) = patiently(&start).await?;
        let mut count_at_cancel = None;
        let mut last = 0;
        while run.has_faults() || count_at_cancel.is_none() {
            last += 1;
            run.witness.put("key", last.to_string()).await?;
            if last == 20 {
                kv.watch_cb_cancel(&cancelled);
                count_at_cancel = Some(seen_before.lock().unwrap().len());
            }
            pause(2).await;
        }
        sleep(CALM).await;
        assert_eq!(Some(seen_before.lock().unwrap().len()), count_at_cancel);
        let seen = seen.lock().unwrap();
        assert!(seen.is_sorted_by(|one, next| one < next), "{seen:?}");
        match watch.failure() {
            None => assert_eq!(seen.last(), Some(&last)),
            Some(failure) => assert!(matches!(failure, ErrorKind::Compacted { .. }), "{failure:?}"),
        }
        Ok(())
    });
}

/// Contract 13.5 and 13.9.
#[test]
fn a_wait_outlasts_the_faults_and_ends_only_after_the_change() {
    under_faults(&[], async |run| {
        let kv = run.client();
        let kvi = Kvi::over(kv.clone());
        run.witness.put("leaves", "").await?;
        let has_changed = Cell::new(false);
        let change = async {
            sleep(FAULTS_LAST + CALM).await;
            has_changed.set(true);
            run.witness.txn().then(txn::put("comes", "here")).then(txn::delete("leaves")).await
        };
        let wait = async |key, exists| {
            code_server::wait_for(&kv, key, exists).await?;
            assert!(has_changed.get(), "the wait for `{key}` has ended early");
            Ok(())
        };
        let watch = async {
            let change = loop {
                match patiently(async || kvi.watch("comes").await).await {
                    Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
                    change => break change?,
                }
            };
            assert_eq!(change, ("here".to_owned(), KVC_KEYCHANGE_PUT));
            Ok(())
        };
        tokio::try_join!(biased; change, wait("comes", true), wait("leaves", false), watch).map(drop)
    });
}

/// Contract 13.10.
#[test]
fn a_managed_lock_reports_its_loss_before_another_manager_has_it() {
    under_faults(&[], async |run| {
        let losses: RefCell<Vec<LockLoss>> = RefCell::default();
        let work = async |kv: &Handle| {
            let manager = LockManager::new(kv, "locks", "", TTL)?;
            let lock = manager.create("name");
            loop {
                let is_last = !run.has_faults();
                let loss = patiently(async || lock.acquire().await).await?;
                if !loss.is_lost() {
                    assert!(losses.take().iter().all(LockLoss::is_lost), "two managers hold the lock");
                    losses.borrow_mut().push(loss.clone());
                    assert_eq!(manager.create("name").acquire().await.unwrap_err(), ErrorKind::LockHeld);
                }
                let _ = timeout(Duration::from_secs(15), loss.lost()).await;
                if loss.is_lost() {
                    assert!(timeout(ROUND_TRIPS, loss.lost()).await.is_ok(), "lost() does not resolve");
                    assert!(!lock.is_locked() && lock.fence().is_none());
                }
                assert!(lock.unlock().await.err().is_none_or(|error| error.is_transient()));
                if is_last {
                    return Ok::<_, Error>(());
                }
            }
        };
        try_join_all(run.clients.iter().map(work)).await.map(drop)
    });
}

/// Changes the directory `tree` during the faults, and empties it at times. Then waits until all is calm.
async fn change_tree(run: &Run<'_>) -> Result<()> {
    for number in (0..).take_while(|_| run.has_faults()) {
        match number % 7 {
            6 => drop(run.witness.delete_tree("tree").await?),
            _ => drop(run.witness.put(&format!("tree/{}", number % 5), number.to_string()).await?),
        }
        pause(2).await;
    }
    sleep(CALM).await;
    Ok(())
}

type Tree = BTreeMap<String, Vec<u8>>;

async fn tree(run: &Run<'_>) -> Result<Tree> {
    Ok(run.witness.list("tree").await?.into_iter().map(|pair| (pair.key, pair.value.into())).collect())
}

/// Contract 13.8.
#[test]
fn the_last_snapshot_of_a_prefix_is_that_of_the_store() {
    under_faults(&[], async |run| {
        let record = |key: &[u8], value: &[u8]| String::from_utf8(key.to_vec()).map(|key| (key, value.to_vec()));
        let mut snapshots = code_server::watch_prefix(&run.client(), "tree", record)?;
        change_tree(run).await?;
        let newest = snapshots.next().await.expect("the watch has ended")?;
        assert_eq!(
            Tree::from_iter(newest.tree.iter().map(|(key, value)| (key.clone(), value.clone()))),
            tree(run).await?
        );
        Ok(())
    });
}

/// Contract 13.11.
#[test]
fn the_events_of_libkv_add_up_to_the_directory() {
    under_faults(&[], async |run| {
        let index = run.witness.put("other", "").await?.modified_index.get();
        let follow = async |kv: &Handle, is_whole: bool, index: u64, view: &RefCell<Tree>| {
            let store = KvStore::over(kv.clone());
            let open = async || match is_whole {
                true => store.watch_tree("tree", index).await,
                false => store.watch("tree", true, index).await,
            };
            let mut events = patiently(open).await.unwrap();
            let mut is_first = true;
            loop {
                let event = events.next().await.expect("the events have ended");
                assert_ne!(event.action, libkv::ERROR, "{event}");
                assert!(!std::mem::take(&mut is_first) || index > 0 || event.action == libkv::INIT, "{event}");
                let pairs = event.data.into_iter().map(|pair| (pair.key, pair.value.into()));
                match event.action {
                    action if is_whole || action == libkv::INIT => drop(view.replace(pairs.collect())),
                    libkv::DELETE => drop(view.borrow_mut().remove(&event.key)),
                    _ => view.borrow_mut().extend(pairs),
                }
            }
        };
        let [a, b, c] = &run.clients;
        let views: [RefCell<Tree>; 4] = Default::default();
        tokio::select! {
            biased;
            changed = change_tree(run) => changed?,
            () = follow(a, false, 0, &views[0]) => {}
            () = follow(a, true, 0, &views[1]) => {}
            () = follow(b, false, index, &views[2]) => {}
            () = follow(c, true, index, &views[3]) => {}
        }
        let tree = tree(run).await?;
        assert_eq!(views.map(RefCell::into_inner), [(); 4].map(|()| tree.clone()));
        Ok(())
    });
}
