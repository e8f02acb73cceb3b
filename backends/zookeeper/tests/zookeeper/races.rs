//! Tests races with other clients. `KVDB_TEST_ROUNDS` sets the number of rounds; the default is 300.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use zookeeper::{Acls, CreateMode};

fn rounds() -> usize {
    std::env::var("KVDB_TEST_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(300)
}

/// The delay of the racing client's connection. During this time a key is often deleted and created again.
const LATE: Duration = Duration::from_millis(1);

/// The longest pause before a key is deleted again. Each pause has a random length.
const PAUSE_US: u64 = 20_000;

/// Deletes a key and creates it again until this is stopped.
struct Maker {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Maker {
    async fn start(key: &Key) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (store, key, done) = (open().await, key.clone(), Arc::clone(&stop));
        let mut rng = StdRng::seed_from_u64(1);
        let task = tokio::spawn(async move {
            while !done.load(Ordering::Relaxed) {
                drop(deleted(&store, &key).await);
                drop(written(&store, vec![], put(&key, "fresh")).await);
                tokio::time::sleep(Duration::from_micros(rng.random_range(0..PAUSE_US))).await;
            }
        });
        Self { stop, task }
    }

    /// Does the same with a plain client, as another program would.
    async fn start_foreign(path: String) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (client, done) = (stranger().await, Arc::clone(&stop));
        let mut rng = StdRng::seed_from_u64(1);
        let task = tokio::spawn(async move {
            let made = CreateMode::Persistent.with_acls(Acls::anyone_all());
            while !done.load(Ordering::Relaxed) {
                client.delete(&path, None).await.unwrap();
                client.create(&path, b"fresh", &made).await.unwrap();
                tokio::time::sleep(Duration::from_micros(rng.random_range(0..PAUSE_US))).await;
            }
        });
        Self { stop, task }
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

/// Writes a key under the condition that it is unchanged since it was read, while it is recreated all the time.
async fn write_guarded(store: &ZooKeeperBackend, key: &Key) {
    let (mut won, mut tries) = (0, 0);
    while tries < rounds() || won == 0 {
        tries += 1;
        let Some(entry) = get(store, key).await else { continue };
        let guard = Guard::Unchanged(key.clone(), entry.modified);
        let op = Op::Put { key: key.clone(), value: "guarded".into(), lease: None, previous: true };
        if let Outcome::Committed { results, .. } = commit(store, vec![guard], vec![op]).await {
            let [OpResult::Put { entry: after, previous }] = &results[..] else { panic!("{results:?}") };
            assert_eq!(after.created, entry.created, "another incarnation was written");
            assert_eq!(previous.as_ref(), Some(&entry));
            won += 1;
        }
    }
    println!("{tries} tries, {won} guarded writes, 0 to another incarnation");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_guarded_write_never_meets_another_incarnation() {
    let key = Key::from(format!("{}k", prefix()));
    let (proxy, address) = proxy();
    let store = open_at(&[address], &ZooKeeperConfig::default()).await;
    proxy.delay(LATE);
    let maker = Maker::start(&key).await;
    write_guarded(&store, &key).await;
    maker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_guarded_write_of_the_plain_layout_never_meets_what_other_programs_recreated() {
    let key = Key::from(format!("{}k", prefix()));
    let (proxy, address) = proxy();
    let store = open_at(&[address], &with!(ZooKeeperConfig::default(), layout = Layout::Plain)).await;
    drop(written(&store, vec![], put(&key, "1")).await);
    proxy.delay(LATE);
    let maker = Maker::start_foreign(format!("/{key}")).await;
    write_guarded(&store, &key).await;
    maker.stop().await;
}

/// Shows why the generation nodes are needed: the version of a znode starts again when it is created again.
#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_condition_on_a_version_alone_meets_another_incarnation() {
    let (client, path) = (stranger().await, format!("/{}", prefix().trim_end_matches('/')));
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let (before, _) = client.create(&path, b"first", &mode).await.unwrap();
    client.delete(&path, None).await.unwrap();
    client.create(&path, b"second", &mode).await.unwrap();
    let after = client.set_data(&path, b"guarded", Some(before.version)).await.unwrap();
    assert_ne!(after.czxid, before.czxid);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_create_that_is_raced_has_one_winner() {
    let prefix = prefix();
    let stores = [open().await, open().await, open().await];
    for n in 0..rounds() / 10 {
        let key = Key::from(format!("{prefix}d{n}/k"));
        let batch = Batch { guards: vec![Guard::Absent(key.clone())], ops: vec![put(&key, "1")] };
        let racing = stores.iter().map(|store| store.commit(&batch));
        let outcomes = futures_util::future::join_all(racing).await;
        let won = outcomes.into_iter().filter(|outcome| matches!(outcome, Ok(Outcome::Committed { .. }))).count();
        assert_eq!(won, 1);
    }
}

/// Checks that all values of a state have the same `n`.
fn whole(state: &BTreeMap<String, String>) {
    let mut values: Vec<&String> = state.values().collect();
    values.dedup();
    assert!(values.len() <= 1, "half of a transaction: {state:?}");
    assert!(state.is_empty() || state.len() == 6, "half of a transaction: {state:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn lists_and_watches_never_show_a_partial_transaction() {
    let prefix = prefix();
    let range = KeyRange::prefix(format!("{prefix}set/").as_bytes());
    let set = format!("{prefix}set");
    let key = move |n: usize| Key::from(format!("{set}/{}/{n}", n % 3));
    let store = open().await;
    let mut feed = watch(&store, range.clone(), None).await;
    let stop = Arc::new(AtomicBool::new(false));
    let (writer, done, beside) = (open().await, Arc::clone(&stop), prefix.clone());
    let writing = tokio::spawn(async move {
        for n in 0.. {
            if done.load(Ordering::Relaxed) {
                break;
            }
            // All six keys are written, and deleted every fifth time. Each round also creates another key in the same
            // directory.
            let ops = (0..6).map(|at| match n % 5 {
                4 => delete(&key(at)),
                _ => put(&key(at), &n.to_string()),
            });
            drop(commit(&writer, vec![], ops.collect()).await);
            drop(written(&writer, vec![], put(&Key::from(format!("{beside}other/{n}")), "1")).await);
        }
        let ops = (0..6).map(|at| put(&key(at), "end")).collect();
        drop(commit(&writer, vec![], ops).await);
    });
    let reading = async {
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < rounds() / 3 {
            let (entries, revision) = listed(&store, &range).await;
            whole(
                &entries
                    .iter()
                    .map(|entry| (entry.key.to_string(), String::from_utf8_lossy(&entry.value).into_owned()))
                    .collect(),
            );
            seen.insert(revision);
        }
        stop.store(true, Ordering::Relaxed);
    };
    let following = async {
        let (mut state, mut last) = (BTreeMap::new(), Revision::ZERO);
        while state.values().next().is_none_or(|value| value != "end") {
            let Changes::Batch { revision, changes } = next(&mut feed).await.unwrap() else { panic!("no batch") };
            assert!(revision > last);
            for change in changes {
                match change {
                    Change::Put { entry, .. } => {
                        assert!(entry.modified > last && entry.modified <= revision);
                        state.insert(entry.key.to_string(), String::from_utf8_lossy(&entry.value).into_owned());
                    }
                    Change::Delete { key, .. } => assert!(state.remove(&key.to_string()).is_some(), "{key}"),
                }
            }
            whole(&state);
            last = revision;
        }
    };
    tokio::join!(reading, following);
    writing.await.unwrap();
}
