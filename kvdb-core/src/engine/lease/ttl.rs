//! Writes with a TTL: each grants a lease and attaches the key to it.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Leases;
use crate::engine::deadline::Deadline;
use crate::engine::retries::{add_retries, count_retries};
use crate::{
    CallOptions, Capabilities, Error, ErrorKind, Key, KvPair, LeaseId, PutOptions, Result, Retry, Txn, TxnOp, TxnReply,
    TxnResult,
};

impl Leases {
    pub(crate) async fn put(self: &Arc<Self>, name: &str, value: Bytes, options: PutOptions) -> Result<KvPair> {
        let Some(ttl) = options.ttl else { return self.core.put(name, value, options).await };
        let key = self.core.domain.key(name)?;
        self.core.check_put(&key, &value)?;
        self.core.require(Capabilities::TTL)?;
        if options.lease.is_some() {
            return Err(Error::invalid("a put takes a TTL or a lease, not both"));
        }
        self.check_ttl(ttl)?;
        let leases = Arc::clone(self);
        self.to_the_end(async move { leases.put_with_ttl(&key, value, ttl, options).await }).await
    }

    async fn put_with_ttl(&self, key: &Key, value: Bytes, ttl: Duration, options: PutOptions) -> Result<KvPair> {
        let mut deadline = self.core.deadline(options.timeout);
        loop {
            let (lease, granted, _) = self.grant(ttl, &mut deadline).await?;
            let attached = PutOptions { lease: Some(lease.clone()), ..options.clone() };
            match self.core.put_key(key, value.clone(), attached).await {
                Ok(mut pair) => {
                    pair.ttl = Some(granted);
                    self.note_ttl_write(&pair);
                    return Ok(pair);
                }
                // The lease expired before the write reached the store. Nothing was written, and the next attempt may
                // be faster.
                Err(error) if *error.kind() == ErrorKind::LeaseNotFound => deadline.pause(error).await?,
                Err(error) => {
                    // If the outcome is unknown, the key may exist: revoking its lease would delete it.
                    if error.retry() != Retry::Ambiguous {
                        self.cleanup.revoke(lease);
                    }
                    return Err(error);
                }
            }
        }
    }

    pub(crate) async fn txn(self: &Arc<Self>, txn: Txn, options: CallOptions) -> Result<TxnReply> {
        let ttls: BTreeSet<Duration> = ops(&txn).filter_map(ttl_of).collect();
        if ttls.is_empty() {
            return self.core.txn(txn, options).await;
        }
        self.core.require(Capabilities::TTL)?;
        ttls.iter().try_for_each(|ttl| self.check_ttl(*ttl))?;
        let leases = Arc::clone(self);
        self.to_the_end(async move { leases.txn_with_ttls(txn, ttls, options).await }).await
    }

    async fn txn_with_ttls(&self, txn: Txn, ttls: BTreeSet<Duration>, options: CallOptions) -> Result<TxnReply> {
        // An invalid transaction is refused before anything is granted.
        self.core.lower_txn(txn.clone(), &HashMap::new())?;
        let has_leases = ops(&txn).any(|op| matches!(op, TxnOp::Put { lease: Some(_), .. }));
        let mut deadline = self.core.deadline(options.timeout);
        loop {
            match self.txn_under_leases(txn.clone(), &ttls, &mut deadline).await {
                // As for a put: the lease expired before the write reached the store, and nothing was written.
                Err(error) if *error.kind() == ErrorKind::LeaseNotFound && !has_leases => {
                    deadline.pause(error).await?;
                }
                result => return result,
            }
        }
    }

    async fn txn_under_leases(&self, txn: Txn, ttls: &BTreeSet<Duration>, deadline: &mut Deadline) -> Result<TxnReply> {
        let mut leases: HashMap<Duration, (LeaseId, Duration)> = HashMap::new();
        let mut result = async {
            for ttl in ttls {
                let (lease, granted, _) = self.grant(*ttl, deadline).await?;
                leases.insert(*ttl, (lease, granted));
            }
            let ids = leases.iter().map(|(ttl, (lease, _))| (*ttl, lease.clone())).collect();
            self.core.txn_with_leases(txn, &ids, deadline).await
        }
        .await;
        let mut used: BTreeSet<LeaseId> = BTreeSet::new();
        if let Ok(reply) = &mut result {
            for written in &mut reply.results {
                let TxnResult::Put(pair) = written else { continue };
                let lease = leases.values().find(|(lease, _)| pair.lease.as_ref() == Some(lease));
                if let Some((lease, granted)) = lease {
                    pair.ttl = Some(*granted);
                    self.note_ttl_write(pair);
                    used.insert(lease.clone());
                }
            }
        }
        if !result.as_ref().is_err_and(|error| error.retry() == Retry::Ambiguous) {
            let unused = leases.into_values().filter(|(lease, _)| !used.contains(lease));
            unused.for_each(|(lease, _)| self.cleanup.revoke(lease));
        }
        result
    }

    /// Runs the grant and the write in a separate task, so that dropping the call cannot leave a lease without its key.
    async fn to_the_end<T: Send + 'static>(
        &self,
        write: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let ended = self.core.runtime.spawn(count_retries(write)).await;
        let (result, retries) = ended.map_err(|source| {
            Error::new(ErrorKind::Internal, "the write's task ended early")
                .with_retry(Retry::Ambiguous)
                .with_source(source)
        })?;
        add_retries(retries);
        result
    }
}

fn ops(txn: &Txn) -> impl Iterator<Item = &TxnOp> {
    txn.then.iter().chain(&txn.otherwise)
}

fn ttl_of(op: &TxnOp) -> Option<Duration> {
    match op {
        TxnOp::Put { ttl, .. } => *ttl,
        _ => None,
    }
}
