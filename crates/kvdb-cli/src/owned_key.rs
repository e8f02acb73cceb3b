//! A key that exists while a command runs and has one owner: what `temp` and `group join` have in common.

use std::time::Duration;

use clap::Args;
use kvdb::CallOptions;
use kvdb::prelude::*;
use kvdb::recipes::{OnConflict, PersistentLeaseOptions, PersistentState, PersistentStates};

use crate::arguments;
use crate::failure::Failure;
use crate::job::SelfHealing;
use crate::key;
use crate::output::note;

#[derive(Debug, Args)]
pub(crate) struct OwnedKeyOptions {
    /// How long the key outlives a crash of kvdb
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, default_value = "10s")]
    ttl: Duration,
    /// Take the key over from its present owner
    #[arg(long)]
    force: bool,
}

impl OwnedKeyOptions {
    pub(crate) fn lease(&self) -> PersistentLeaseOptions {
        let on_conflict = if self.force { OnConflict::TakeOver } else { OnConflict::Claim };
        PersistentLeaseOptions::default().ttl(self.ttl).on_conflict(on_conflict)
    }

    /// Reports that the key has an owner and how long the command may wait for it.
    pub(crate) async fn report_wait(&self, kv: &Handle, key: &str) {
        // Ignore errors here. They will recur, and be reported, when the key is claimed.
        let Ok(Some(pair)) = kv.get(key).await else { return };
        let Some(lease) = pair.lease.filter(|_| !self.force) else { return };
        let left = match kv.lease_info(&lease, CallOptions::default()).await {
            Ok(info) => info.remaining,
            Err(_) => self.ttl.saturating_mul(2),
        };
        let (key, longest) = (key::shown(key), left.saturating_add(kv.limits().ttl_slack).as_secs() + 1);
        note(&format!("{key} exists already; waiting up to {longest} s in case its owner has crashed"));
    }

    /// If the key has another owner, adds a hint on what to do to the error.
    pub(crate) fn explain(error: Error) -> Failure {
        match error.kind() {
            ErrorKind::AlreadyExists => Failure::with_hint(&error, "choose another name, or take it over with --force"),
            _ => error.into(),
        }
    }
}

/// The key that exists while a command runs. If another process takes it over, kvdb reports it and continues.
pub(crate) fn held(mut states: PersistentStates, key: &str) -> SelfHealing<impl Future<Output = Failure>> {
    SelfHealing::new(async move {
        while let Some(state) = states.next().await {
            if state == PersistentState::Yielded {
                let key = key::shown(key);
                note(&format!("another process has taken {key} over; this one gets it back when that process ends"));
            }
        }
        std::future::pending().await
    })
}
