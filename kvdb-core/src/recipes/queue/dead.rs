//! Jobs that were put aside, because they were tried too often.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde_json::{Value, json};

use super::claim::{Candidate, Claimed};
use super::{Queue, id_of};
use crate::{Error, ErrorKind, KvPair, KvdbExt, Result, TxnOp, txn};

/// The longest reason in characters, so that it fits into one transaction with the job.
const REASON_CHARS: usize = 200;

/// A job that was dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadJob {
    /// Its id.
    pub id: String,
    /// Its value.
    pub value: Bytes,
    /// When its last attempt failed, by the worker's clock. [`Queue::run_until`] and [`Job::fail_with`](super::Job::fail_with)
    /// record this.
    pub failed_at: Option<SystemTime>,
    /// The first 200 characters of the reason that the worker gave.
    pub reason: Option<String>,
}

impl Queue {
    /// Returns the jobs that were claimed too often without being finished. The keys are their ids.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn dead(&self) -> Result<Vec<KvPair>> {
        let directory = self.key("dead", "");
        let mut dead = self.kv.list(&directory).await?;
        for pair in &mut dead {
            pair.key.drain(..directory.len());
        }
        Ok(dead)
    }

    /// As [`Queue::dead`], with the time and the reason of each last failure.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn dead_jobs(&self) -> Result<Vec<DeadJob>> {
        let (dead, reasons) = (self.dead().await?, self.kv.list(&self.key("why", "")).await?);
        let reasons: BTreeMap<&str, Value> =
            reasons.iter().filter_map(|pair| Some((id_of(&pair.key), pair.json().ok()?))).collect();
        let job = |pair: KvPair| {
            let field = |name| reasons.get(pair.key.as_str())?.get(name);
            let failed_at =
                field("at").and_then(Value::as_u64).and_then(|at| UNIX_EPOCH.checked_add(Duration::from_millis(at)));
            let reason = field("reason").and_then(Value::as_str).map(str::to_owned);
            DeadJob { id: pair.key, value: pair.value, failed_at, reason }
        };
        Ok(dead.into_iter().map(job).collect())
    }

    /// Deletes a dead job for good.
    ///
    /// # Errors
    /// `NotFound` if no dead job has this id.
    pub async fn discard(&self, id: &str) -> Result<()> {
        let dead = self.key("dead", id);
        let deleted =
            self.kv.txn().when(txn::present(&*dead)).then(txn::delete(&*dead)).then(txn::delete(self.key("why", id)));
        if deleted.await?.succeeded { Ok(()) } else { Err(not_dead(dead)) }
    }

    /// Puts a dead job back into the queue, as if it had never been tried. On Consul and ZooKeeper up to 1/64 of the backlog can
    /// pass it at each worker.
    ///
    /// # Errors
    /// `NotFound` if no dead job has this id.
    pub async fn revive(&self, id: &str) -> Result<()> {
        let dead = self.key("dead", id);
        loop {
            let Some(job) = self.kv.get(&dead).await? else {
                return Err(not_dead(dead));
            };
            let moved = self
                .kv
                .txn()
                .when(txn::modified(&*dead).eq(job.modified_index))
                .then(txn::delete(&*dead))
                .then(txn::delete(self.key("why", id)))
                .then(txn::put(self.key("jobs", id), job.value));
            if moved.await?.succeeded {
                return Ok(());
            }
        }
    }

    /// Buries a free job that was tried too often.
    pub(super) async fn bury_free(&self, candidate: &Candidate) -> Result<Claimed> {
        let expiry =
            format!("the claim of attempt {} expired, for example because its worker crashed", candidate.tried());
        let reason = (self.is_supervised && candidate.has_expired()).then_some(expiry.as_str());
        let moved = self.move_free(candidate, |value| self.burial(&candidate.id, value, reason)).await?;
        if matches!(moved, Claimed::Moved) {
            self.report_exhausted(&candidate.id, reason);
        }
        Ok(moved)
    }

    /// Returns the writes that move a job to the dead jobs. The caller adds the condition.
    pub(super) fn burial(&self, id: &str, value: Bytes, reason: Option<&str>) -> Vec<TxnOp> {
        let at = self.kv.engine().now().duration_since(UNIX_EPOCH).map_or(0, |at| at.as_secs().saturating_mul(1000));
        let why = match reason.map(|reason| reason.chars().take(REASON_CHARS).collect::<String>()) {
            Some(reason) => txn::put(self.key("why", id), json!({ "at": at, "reason": reason }).to_string()),
            // A release that does not know this key leaves it behind when it revives a job.
            None => txn::delete(self.key("why", id)),
        };
        self.removal(id).chain([txn::put(self.key("dead", id), value), why]).collect()
    }
}

fn not_dead(key: String) -> Error {
    Error::new(ErrorKind::NotFound, "no dead job has this id").with_key(key)
}
