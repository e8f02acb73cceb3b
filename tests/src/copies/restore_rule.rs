//! Checks the rule of a restore on random states (contract 13.41): if it succeeds, every selected key equals the dump, except
//! for those that the caller chose to leave out, and its safety copy brings back the state from before.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use kvdb_copy::Restore;
use kvdb_core::prelude::*;
use kvdb_core::{Bytes, Capabilities, Dump, LeasedKeys, Refusal};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

tests! {
    EveryStore {
        "13.41 a restore of random permanent and leased keys is true or changes nothing, and can be undone", needs(LEASES) => random_states;
    }
}

const ROUNDS: u64 = 48;
const KEYS: [&str; 5] = ["a/1", "a/2", "b/1", "b/2", "c"];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Stored {
    value: Bytes,
    is_leased: bool,
}

type Contents = BTreeMap<String, Stored>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Nothing,
    Skip,
    Live,
    Overwrite,
    MakePermanent,
    OverwriteAndMakePermanent,
}

const CHOICES: [Choice; 6] = [
    Choice::Nothing,
    Choice::Skip,
    Choice::Live,
    Choice::Overwrite,
    Choice::MakePermanent,
    Choice::OverwriteAndMakePermanent,
];

impl Choice {
    fn apply(self, restore: Restore) -> Restore {
        match self {
            Self::Nothing => restore,
            Self::Skip => restore.leased(LeasedKeys::Skip),
            Self::Live => restore.live(),
            Self::Overwrite => restore.overwrite_leased(),
            Self::MakePermanent => restore.leased(LeasedKeys::MakePermanent),
            Self::OverwriteAndMakePermanent => restore.leased(LeasedKeys::MakePermanent).overwrite_leased(),
        }
    }

    /// Returns the state in which a successful restore leaves a selected key.
    fn outcome(self, dumped: Option<&KvPair>, before: Option<&Stored>) -> Option<Stored> {
        let is_leased_now = before.is_some_and(|before| before.is_leased);
        match self {
            Self::Skip if is_leased_now || dumped.is_some_and(KvPair::is_leased) => before.cloned(),
            Self::Live if is_leased_now => before.cloned(),
            Self::MakePermanent | Self::OverwriteAndMakePermanent => {
                dumped.map(|pair| Stored { value: pair.value.clone(), is_leased: false })
            }
            _ => dumped.filter(|pair| pair.expires_at.is_none_or(|end| end > SystemTime::now())).map(stored),
        }
    }
}

fn stored(pair: &KvPair) -> Stored {
    Stored { value: pair.value.clone(), is_leased: pair.is_leased() }
}

async fn contents(kv: &Handle) -> Proof<Contents> {
    Ok(kv.list("").await?.iter().map(|pair| (pair.key.clone(), stored(pair))).collect())
}

async fn fill(kv: &Handle, lease: &LeaseId, random: &mut StdRng) -> Proof {
    let mut all = kv.txn();
    for key in KEYS {
        let put = txn::put(key, if random.random() { "one" } else { "other" });
        all = all.then(match random.random_range(0..5) {
            0 => txn::delete(key),
            1 => put.lease(lease),
            _ => put,
        });
    }
    all.await?.or_err()?;
    Ok(())
}

async fn random_states(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let lease = kv.lease(ctx.ttl(Duration::from_secs(3_600))).keep_alive().await?;
    let mut successes = 0;
    for (round, choice) in (0..ROUNDS).zip(CHOICES.into_iter().cycle()) {
        let seed = crate::seed().wrapping_add(round);
        let mut random = StdRng::seed_from_u64(seed);
        fill(&kv, &lease.id, &mut random).await?;
        let mut dump = Dump::parse(&kv.serialize().await?)?;
        for pair in dump.pairs.iter_mut().filter(|pair| pair.is_leased() && random.random_bool(0.3)) {
            pair.expires_at = Some(SystemTime::UNIX_EPOCH);
        }
        fill(&kv, &lease.id, &mut random).await?;
        let before = contents(&kv).await?;
        let selection = ["", "", "a/", "b/1"].choose(&mut random).copied().unwrap_or_default();
        let restore = choice.apply(Restore::new(&kv, dump.clone()));
        let restore = if selection == "b/1" { restore.key(selection) } else { restore.directory(selection) };
        let case = format!("seed {seed}, {choice:?}, selection `{selection}`");

        let mut expected = before.clone();
        let mut matches_any = selection.is_empty();
        let mut replaces_leased = false;
        let mut gives_ttl = false;
        for key in KEYS.into_iter().filter(|key| key.starts_with(selection)) {
            let dumped = dump.pairs.iter().find(|pair| pair.key == key);
            let found = expected.remove(key);
            let outcome = choice.outcome(dumped, found.as_ref());
            matches_any |= dumped.is_some() || found.is_some();
            replaces_leased |= outcome != found && found.as_ref().is_some_and(|found| found.is_leased);
            gives_ttl |= outcome != found && outcome.as_ref().is_some_and(|outcome| outcome.is_leased);
            expected.extend(outcome.map(|outcome| (key.to_owned(), outcome)));
        }
        let has_ttls = ctx.has(Capabilities::TTL);
        let may_replace = has_ttls && matches!(choice, Choice::Overwrite | Choice::OverwriteAndMakePermanent);
        let must_refuse = (replaces_leased && !may_replace) || (gives_ttl && !has_ttls);

        let plan = match restore.preview().await {
            Err(error) if error.is_not_found() && !matches_any => continue,
            plan => plan?,
        };
        ensure!(matches_any, "{case}");
        let mut safety_copy = Vec::new();
        ensure!(plan.save(&mut safety_copy).is_ok());
        let undo = Restore::new(&kv, Dump::parse(&safety_copy)?);
        let undo = if plan.undo_overwrites_leased() { undo.overwrite_leased() } else { undo };
        match plan.run().await {
            Ok(_) => ensure!(!must_refuse, "{case}"),
            Err(error) => {
                let is_about_leases = matches!(
                    error.refusal(),
                    Some(Refusal::LeasedKeys(_) | Refusal::IrreversibleLeases(_) | Refusal::CannotExpire)
                );
                ensure!(must_refuse && is_about_leases, "{case}: {error}");
                ensure_eq!(contents(&kv).await?, before, "{case}");
                continue;
            }
        }
        ensure_eq!(contents(&kv).await?, expected, "{case}");
        undo.run().await?;
        ensure_eq!(contents(&kv).await?, before, "{case}");
        successes += 1;
    }
    ensure!(successes >= ROUNDS / 4, "only {successes} restores have succeeded");
    kv.delete_tree("").await?;
    lease.close().await?;
    Ok(())
}
