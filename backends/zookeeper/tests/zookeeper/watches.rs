//! Tests watches: how changes are batched, reconnection, expired sessions, starting from a past revision, and slow
//! readers.

use std::assert_matches;

use super::*;

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_transaction_is_one_batch_and_deletions_come_last() {
    let store = open().await;
    let prefix = prefix();
    let key = |name: &str| Key::from(format!("{prefix}{name}"));
    drop(commit(&store, vec![], vec![put(&key("a"), "1"), put(&key("b"), "1")]).await);
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    let ops = vec![delete(&key("a")), put(&key("z/new/dir"), "2"), put(&key("b"), "2")];
    let Outcome::Committed { revision, .. } = commit(&store, vec![], ops).await else { panic!("a conflict") };
    let (at, delivered) = next_batch(&mut feed).await;
    assert_eq!(at, revision);
    assert_eq!(delivered, [format!("+{prefix}b=2"), format!("+{prefix}z/new/dir=2"), format!("-{prefix}a")]);
    // A neighbouring key whose name begins with the same text is not in the directory, and a guard on an absent key
    // leaves no event.
    drop(written(&store, vec![], put(&Key::from(prefix.trim_end_matches('/')), "x")).await);
    drop(written(&store, vec![Guard::Absent(key("guarded"))], put(&key("b"), "3")).await);
    assert_eq!(next_batch(&mut feed).await.1, [format!("+{prefix}b=3")]);
    let (revision, _) = deleted(&store, &key("b")).await;
    assert_eq!(next_batch(&mut feed).await, (revision, vec![format!("-{prefix}b")]));
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_key_that_is_not_there_yet_can_be_watched() {
    let store = open().await;
    let key = Key::from(format!("{}a/b/k", prefix()));
    let mut feed = watch(&store, KeyRange::single(key.clone()), None).await;
    let entry = written(&store, vec![], put(&key, "1")).await;
    drop(written(&store, vec![], put(&Key::from(format!("{key}/below")), "1")).await);
    assert_eq!(next_batch(&mut feed).await, (entry.modified, vec![format!("+{key}=1")]));
    let (revision, _) = deleted(&store, &key).await;
    assert_eq!(next_batch(&mut feed).await, (revision, vec![format!("-{key}")]));
}

/// Changes during a broken connection, and the events that must follow them.
struct Absence {
    beside: ZooKeeperBackend,
    prefix: String,
    old: Entry,
}

impl Absence {
    async fn before() -> Self {
        let (beside, prefix) = (open().await, prefix());
        let old = written(&beside, vec![], put(&Key::from(format!("{prefix}again")), "1")).await;
        drop(written(&beside, vec![], put(&Key::from(format!("{prefix}gone")), "1")).await);
        Self { beside, prefix, old }
    }

    fn range(&self) -> KeyRange {
        KeyRange::prefix(self.prefix.as_bytes())
    }

    fn key(&self, name: &str) -> Key {
        Key::from(format!("{}{name}", self.prefix))
    }

    async fn meanwhile(&self) -> [Entry; 2] {
        drop(deleted(&self.beside, &self.key("gone")).await);
        drop(deleted(&self.beside, &self.key("again")).await);
        let again = written(&self.beside, vec![], put(&self.key("again"), "2")).await;
        [again, written(&self.beside, vec![], put(&self.key("new"), "3")).await]
    }

    async fn delivered(&self, feed: &mut Feed, [again, new]: [Entry; 2]) {
        let Changes::Batch { revision, changes } = next(feed).await.unwrap() else { panic!("no batch") };
        assert!(revision >= new.modified);
        let expected = [
            // A key that was deleted and created again is one put with the new created revision.
            Change::Put { entry: again, previous: Some(self.old.clone()) },
            Change::Put { entry: new, previous: None },
        ];
        assert_eq!(changes[..2], expected);
        assert!(
            matches!(&changes[2..], [Change::Delete { key, previous: Some(_), .. }] if *key == self.key("gone")),
            "{changes:?}"
        );
        // The watch continues as usual.
        let last = written(&self.beside, vec![], put(&self.key("new"), "4")).await;
        assert_eq!(next_batch(feed).await, (last.modified, vec![format!("+{}=4", self.key("new"))]));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn changes_during_a_broken_connection_are_delivered_in_one_batch() {
    let (proxy, address) = proxy();
    let store = open_at(&[address], &ZooKeeperConfig::default()).await;
    let absence = Absence::before().await;
    let mut feed = watch(&store, absence.range(), None).await;
    proxy.cut().unwrap();
    let changed = absence.meanwhile().await;
    proxy.heal().unwrap();
    absence.delivered(&mut feed, changed).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn changes_until_the_session_has_expired_are_delivered_in_one_batch_by_the_next_session() {
    let (proxy, address) = proxy();
    let second = Duration::from_secs(1);
    let config = with!(ZooKeeperConfig::default(), session_timeout = second, dial_timeout = second / 2);
    let before = server().sessions().unwrap();
    let store = open_at(&[address], &config).await;
    let absence = Absence::before().await;
    let spec = WatchSpec::new(absence.range(), None, true);
    let mut feed = loop {
        match store.watch(&spec).await {
            Ok(feed) => break feed,
            // The connection breaks after half a second without data.
            Err(error) => assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout), "{error:?}"),
        }
    };
    let ours: Vec<i64> = server().sessions().unwrap().difference(&before).copied().collect();
    proxy.cut().unwrap();
    let changed = absence.meanwhile().await;
    // One of them is the session of the store. The others continue, or belong to other clients.
    until("a session of ours has expired", async || {
        let now = server().sessions().unwrap();
        ours.iter().any(|session| !now.contains(session))
    })
    .await;
    proxy.heal().unwrap();
    absence.delivered(&mut feed, changed).await;
    let new = absence.key("new");
    until("the next session reads", async || {
        store.get(&new, &Read::default()).await.is_ok_and(|found| found.entry.is_some_and(|entry| entry.value == "4"))
    })
    .await;
}

#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn the_past_is_granted_only_if_nothing_has_changed_since() {
    let store = open().await;
    let prefix = prefix();
    let range = KeyRange::prefix(prefix.as_bytes());
    let (a, b) = (Key::from(format!("{prefix}a")), Key::from(format!("{prefix}b")));
    let first = written(&store, vec![], put(&a, "1")).await;
    let second = written(&store, vec![], put(&b, "1")).await;
    let spec = |after| WatchSpec::new(range.clone(), Some(after), false);
    let refused = kind(store.watch(&spec(first.modified))).await;
    assert_matches!(refused, ErrorKind::Compacted { oldest } if oldest >= second.modified);
    let mut feed = watch(&store, range.clone(), Some(second.modified)).await;
    assert!(matches!(next(&mut feed).await.unwrap(), Changes::Progress(at) if at >= second.modified));
    let (revision, _) = deleted(&store, &a).await;
    assert_eq!(next_batch(&mut feed).await, (revision, vec![format!("-{a}")]));
    assert!(matches!(kind(store.watch(&spec(second.modified))).await, ErrorKind::Compacted { .. }));
    // Writes to other directories are no changes here.
    let elsewhere = written(&store, vec![], put(&Key::from(format!("{}x", super::prefix())), "1")).await;
    let mut feed = watch(&store, range.clone(), Some(elsewhere.modified)).await;
    assert!(matches!(next(&mut feed).await.unwrap(), Changes::Progress(at) if at >= elsewhere.modified));
    // This handle has not seen the write yet, but the store has it.
    let beside = written(&open().await, vec![], put(&Key::from(format!("{}x", super::prefix())), "1")).await;
    drop(watch(&store, range.clone(), Some(beside.modified)).await);
    let far = Revision::new(beside.modified.get() + 1_000_000_000);
    assert!(matches!(kind(store.watch(&spec(far))).await, ErrorKind::FutureRevision { current } if current < far));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_reader_that_stops_gets_the_last_state_of_every_key() {
    let store = open().await;
    let prefix = prefix();
    let mut feed = watch(&store, KeyRange::prefix(prefix.as_bytes()), None).await;
    let key = |n: usize| Key::from(format!("{prefix}{}", n % 10));
    let mut last = Revision::ZERO;
    for n in 0..1000 {
        last = written(&store, vec![], put(&key(n), &n.to_string())).await.modified;
    }
    let (mut steps, mut state) = (0, std::collections::BTreeMap::new());
    loop {
        let Changes::Batch { revision, changes } = next(&mut feed).await.unwrap() else { panic!("no batch") };
        for change in changes {
            let Change::Put { entry, .. } = change else { panic!("{change:?}") };
            state.insert(entry.key.to_string(), String::from_utf8_lossy(&entry.value).into_owned());
        }
        steps += 1;
        if revision == last {
            break;
        }
    }
    assert!(steps < 20, "{steps} steps waited for the reader");
    assert_eq!(state.into_values().collect::<Vec<_>>(), (990..1000).map(|n| n.to_string()).collect::<Vec<_>>());
}
