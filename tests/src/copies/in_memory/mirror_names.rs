//! Tests mirrors between stores that normalize key names differently, and how a mirror identifies its source.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_copy::{Mirror, MirrorAction, MirrorReason, MirrorStage, Transfer};
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Bytes, CallOptions, Capabilities, Note, Options, Txn, txn};
use kvdb_testsuite::decorate::{Call, Fault, Faulty};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::harness::in_memory::{backend, lacking, open};

struct Store {
    backend: Arc<dyn Backend>,
    /// The handle that the mirror gets.
    kv: Handle,
    /// A handle that takes names as they are.
    raw: Handle,
}

impl Store {
    fn over(backend: Arc<dyn Backend>, options: &Options) -> Self {
        Self { kv: open(Arc::clone(&backend), options), raw: open(Arc::clone(&backend), &Options::new()), backend }
    }

    /// Returns a store with these keys. The value of each is its name.
    async fn with(options: Options, keys: &[&str]) -> Self {
        let store = Self::over(backend(), &options);
        store.raw.put_many(keys.iter().map(|key| (*key, *key))).await.unwrap();
        store
    }

    async fn content(&self) -> BTreeMap<String, Bytes> {
        self.raw.list("").await.unwrap().into_iter().map(|pair| (pair.key, pair.value)).collect()
    }

    async fn names(&self) -> Vec<String> {
        self.content().await.into_keys().collect()
    }

    /// Removes the fields of the position that 0.1.5 does not write.
    async fn downgrade_position(&self, prefix: &str) {
        let key = self.kv.engine().note_key("mirror", prefix).unwrap();
        let (value, _) = self.kv.engine().peek(&key).await.unwrap().unwrap();
        let mut position: BTreeMap<String, serde_json::Value> = serde_json::from_slice(&value).unwrap();
        position.retain(|field, _| ["form", "source", "revision", "copied"].contains(&field.as_str()));
        let mut txn = Txn::default();
        txn.note = Some(Note { key, value: serde_json::to_vec(&position).unwrap().into() });
        self.kv.txn_opts(txn, CallOptions::default()).await.unwrap().or_err().unwrap();
    }
}

fn plain() -> Options {
    Options::new()
}

fn trimming() -> Options {
    Options::new().set("trim_slashes", true)
}

fn mirror(from: &Store, to: &Store) -> Mirror {
    Mirror::new(&from.kv, &to.kv).once()
}

#[tokio::test(start_paused = true)]
async fn a_second_comparison_keeps_the_trimmed_copies() {
    let from = Store::with(plain(), &[]).await;
    let to = Store::with(trimming(), &[]).await;
    from.kv.put_many((1..=600).map(|number| (format!("/config/{number}"), "1"))).await.unwrap();
    mirror(&from, &to).run().await.unwrap();
    from.kv.put("/config/7", "2").await.unwrap();
    let second = mirror(&from, &to).compare().run().await.unwrap();
    assert_eq!((second.copied, second.deleted), (1, 0));
    assert_eq!(to.names().await.len(), 600);
}

#[tokio::test(start_paused = true)]
async fn old_names_in_a_trimming_target_are_skipped() {
    let from = Store::with(plain(), &["config/1", "x"]).await;
    let to = Store::with(trimming(), &["/config/1", "config/1", "x", "x/"]).await;
    mirror(&from, &to).delete().run().await.unwrap();
    assert_eq!(to.names().await, ["/config/1", "config/1", "x", "x/"]);
}

#[tokio::test(start_paused = true)]
async fn the_keys_that_are_written_are_those_that_were_checked() {
    let from = Store::with(trimming(), &["config/1"]).await;
    let to = Store::with(plain(), &["/config/other"]).await;
    to.kv.put("config/1", "foreign").await.unwrap();
    let error = mirror(&from, &to).prefix("/config").run().await.unwrap_err();
    assert!(error.to_string().contains("`config/1`"), "{error}");
    mirror(&from, &to).prefix("/config").delete().run().await.unwrap();
    assert_eq!(to.names().await, ["/config/other", "config/1"]);

    // 0.1.5 has not checked this directory, so its position does not vouch for the keys there.
    to.kv.put("config/foreign", "1").await.unwrap();
    to.downgrade_position("/config").await;
    assert_eq!(mirror(&from, &to).prefix("/config").compare().run().await.unwrap_err(), ErrorKind::NotEmpty);
}

#[tokio::test(start_paused = true)]
async fn a_folder_key_does_not_overwrite_the_key_beside_the_directory() {
    let from = Store::with(plain(), &["config/1"]).await;
    let to = Store::with(trimming(), &["config"]).await;
    mirror(&from, &to).prefix("config").run().await.unwrap();
    from.kv.put("config/", "").await.unwrap();
    assert_eq!(mirror(&from, &to).prefix("config").run().await.unwrap_err(), ErrorKind::NotEmpty);
    from.kv.delete("config/").await.unwrap();
    mirror(&from, &to).prefix("config").run().await.unwrap();
    assert_eq!(to.content().await["config"], "config");
}

#[tokio::test(start_paused = true)]
async fn a_second_key_with_the_same_name_is_refused_until_one_is_gone() {
    let from = Store::with(plain(), &["/a"]).await;
    let to = Store::with(trimming(), &[]).await;
    mirror(&from, &to).run().await.unwrap();
    from.kv.put("a", "new").await.unwrap();
    let error = mirror(&from, &to).run().await.unwrap_err();
    assert!(error == ErrorKind::InvalidArgument && error.to_string().contains("`/a` and `a`"), "{error}");
    from.kv.delete("/a").await.unwrap();
    mirror(&from, &to).run().await.unwrap();
    assert_eq!(to.content().await["a"], "new");
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_copy_resumes_after_a_name_with_a_leading_slash() {
    for (source, target, prefix, commits) in [
        (trimming(), plain(), "", 2),
        (plain(), trimming(), "", 2),
        (plain(), trimming(), "/config", 2),
        // All keys of the source are copied by then, and the position is a deleted key.
        (plain(), trimming(), "/config", 4),
    ] {
        let from = Store::with(source, &[]).await;
        let to = Store::with(target.clone(), &["beside"]).await;
        from.raw.put_many((0..1200).map(|number| (format!("/config/{number}"), "1"))).await.unwrap();
        to.raw.put_many((0..1200).map(|number| (format!("config/{number}-stale"), "1"))).await.unwrap();
        let mut seen = 0;
        let failing = Faulty::new(Arc::clone(&to.backend), move |call| {
            let is_write = matches!(call, Call::NativeTxn(_) | Call::Commit(_));
            let moves_position = is_write && format!("{call:?}").contains("_kvdb/mirror");
            seen += u32::from(moves_position);
            if moves_position && seen > commits { Fault::Refuse(Error::invalid("interrupted")) } else { Fault::None }
        });
        let failing = Store::over(Arc::new(failing), &target);
        mirror(&from, &failing).prefix(prefix).delete().run().await.unwrap_err();

        let resumed = mirror(&from, &to).prefix(prefix).delete().counted().run().await.unwrap();
        assert_eq!(resumed.stage, MirrorStage::Copying(MirrorReason::Resumed));
        assert!(resumed.read < 1200 && resumed.total == Some(resumed.read), "{resumed:?}");
        assert_eq!(to.kv.count("/config").await.unwrap(), 1200);
        assert_eq!(to.names().await.len(), 1200 + usize::from(!prefix.is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn two_directories_with_one_name_in_the_target_are_two_sources() {
    let from = Store::with(plain(), &["/config/1", "config/2"]).await;
    let to = Store::with(trimming(), &[]).await;
    mirror(&from, &to).prefix("/config").run().await.unwrap();
    assert_eq!(mirror(&from, &to).prefix("config").run().await.unwrap_err(), ErrorKind::NotEmpty);
}

#[tokio::test(start_paused = true)]
async fn an_old_position_gains_the_selection_without_adopting_foreign_keys() {
    let from = Store::with(plain(), &["a"]).await;
    let to = Store::with(plain(), &[]).await;
    mirror(&from, &to).run().await.unwrap();
    to.downgrade_position("").await;
    to.kv.put("foreign", "1").await.unwrap();
    assert_eq!(mirror(&from, &to).run().await.unwrap().read, 0);
    assert_eq!(mirror(&from, &to).compare().run().await.unwrap_err(), ErrorKind::NotEmpty);

    let other = Store::over(Arc::clone(&from.backend), &plain().set("compat", "portworx"));
    let done = mirror(&other, &to).delete().run().await.unwrap();
    assert_eq!(done.stage, MirrorStage::Copying(MirrorReason::OtherSource));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_targets_option_leads_to_a_comparison() {
    let from = Store::with(plain(), &["/a"]).await;
    let to = Store::with(plain(), &[]).await;
    mirror(&from, &to).run().await.unwrap();
    // A position without the option matches, and gains it.
    to.downgrade_position("").await;
    assert_eq!(mirror(&from, &to).run().await.unwrap().read, 0);

    let trimmed = Store::over(Arc::clone(&to.backend), &trimming());
    mirror(&from, &trimmed).run().await.unwrap();
    assert_eq!(to.names().await, ["/a", "a"]);

    let error = mirror(&from, &to).run().await.unwrap_err();
    assert!(error == ErrorKind::NotEmpty && error.message().contains("`compare()`"), "{error}");
    assert_eq!(to.names().await, ["/a", "a"]);
    mirror(&from, &to).compare().run().await.unwrap();
    assert_eq!(to.names().await, ["/a"]);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_key_is_named_with_the_way_to_get_past_it() {
    for kind in [ErrorKind::InvalidArgument, ErrorKind::TooLarge { limit: 1 }] {
        for is_following in [false, true] {
            let from = Store::with(plain(), &["a"]).await;
            let rejection = kind.clone();
            let picky = Faulty::new(backend(), move |call| match format!("{call:?}").contains("app/odd") {
                true => Fault::Refuse(Error::new(rejection.clone(), "no")),
                false => Fault::None,
            });
            let to = Store::over(Arc::new(picky), &plain());
            if is_following {
                mirror(&from, &to).run().await.unwrap();
            }
            from.kv.put_many([("b", "1"), ("odd", "1"), ("z", "1")]).await.unwrap();
            let error = mirror(&from, &to).run().await.unwrap_err();
            assert!(error == kind && error.key() == Some("odd") && error.message().contains("`compare()`"), "{error}");
            from.kv.delete("odd").await.unwrap();
            mirror(&from, &to).compare().run().await.unwrap();
            assert_eq!(to.names().await, ["a", "b", "z"]);
        }
    }
}

#[tokio::test]
async fn a_transfer_rejects_a_key_that_it_cannot_name() {
    let store = Store::with(trimming(), &["dir", "dir/"]).await;
    let error = Transfer::tree(&store.kv, "dir", "new").rename().await.unwrap_err();
    assert_eq!(error, ErrorKind::InvalidArgument);
    assert_eq!(store.names().await, ["dir", "dir/"]);
}

fn random_store(random: &mut StdRng) -> Store {
    let options = Options::new().set("trim_slashes", random.random_bool(0.6));
    let options = if random.random_bool(0.2) { options.set("compat", "portworx") } else { options };
    Store::over(if random.random() { backend() } else { lacking(Capabilities::REVISION_READS) }, &options)
}

async fn change_randomly(store: &Store, random: &mut StdRng) {
    for name in store.names().await {
        if random.random_bool(0.3) {
            store.raw.delete(&name).await.unwrap();
        }
    }
    let lease = store.raw.lease(std::time::Duration::from_secs(3600)).await.unwrap();
    for _ in 0..random.random_range(0..7) {
        let parts: [&[&str]; 4] =
            [&["", "", "/", "//"], &["c/", "c/", "c//", "c", "!", "ü/"], &["", "a", "b", "-", "a/b"], &["", "", "/"]];
        let name = parts.map(|choices| *choices.choose(random).unwrap()).concat();
        let put = txn::put(name, random.random_range(0..3).to_string());
        let put = if random.random_bool(0.2) { put.lease(&lease) } else { put };
        store.raw.txn().then(put).await.unwrap().or_err().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_success_every_key_of_the_source_can_be_read_from_the_target() {
    let mut successes = 0;
    for seed in 0..600 {
        let random = &mut StdRng::seed_from_u64(seed);
        let from = random_store(random);
        let to = random_store(random);
        let prefix = *["", "", "/", "c", "c/", "/c", "c//"].choose(random).unwrap();
        let deletes: bool = random.random();
        let skips_leased = random.random_bool(0.3);
        change_randomly(&to, random).await;
        let foreign = to.content().await;
        // The third run follows the changes, if the source has a history.
        for run in 0..3 {
            let case = format!("seed {seed}, run {run}");
            change_randomly(&from, random).await;
            let mirror = mirror(&from, &to).prefix(prefix);
            let mirror = if deletes { mirror.delete() } else { mirror };
            let mirror = if skips_leased { mirror.skip_leased() } else { mirror };
            let mirror = if run == 1 { mirror.compare() } else { mirror };

            let mut source = from.kv.list(prefix).await.unwrap();
            source.retain(|pair| !skips_leased || pair.lease.is_none());
            let copy = |pair: &KvPair| (to.kv.info().stored_name(&pair.key).into_owned(), pair.value.clone());
            let copies: BTreeMap<_, _> = source.iter().map(copy).collect();
            let before = to.content().await;
            let mut announced = before.clone();
            if let Ok(mut preview) = mirror.preview().await {
                while let Some(change) = preview.next().await.unwrap() {
                    let old = match change.action {
                        MirrorAction::Delete => announced.remove(&change.key),
                        _ => announced.insert(change.key.clone(), copies.get(&change.key).expect(&case).clone()),
                    };
                    assert_eq!(old.is_none(), change.action == MirrorAction::Create, "{case}");
                }
            }

            let result = mirror.run().await;
            let after = to.content().await;
            if let Err(error) = result {
                let is_clash = error == ErrorKind::InvalidArgument && copies.len() < source.len();
                assert!(is_clash || (error == ErrorKind::NotEmpty && !deletes), "{case}: {error}");
                assert!(run == 2 || after == before, "{case}: a refused comparison has written");
                continue;
            }
            successes += 1;
            for pair in source {
                assert_eq!(to.kv.get(&pair.key).await.unwrap().expect(&case).value, pair.value, "{case}");
            }
            assert!(run == 2 || after == announced, "{case}: {after:?} instead of {announced:?}");
            if run == 0 && !deletes {
                assert!(foreign.iter().all(|(key, value)| after.get(key) == Some(value)), "{case}");
            }
        }
    }
    assert!(successes > 900, "only {successes} runs have succeeded");
}
