//! How gets and writes are sent: alone, or several in one transaction.

use std::collections::HashMap;

use kvdb_core::{
    Backend, Batch, Capabilities, Error, ErrorKind, Fetched, Key, NativeOp, NativeResult, NativeTxn, Op, Outcome, Read,
    Result, Retry,
};

use crate::Call;

/// A call on one key.
pub(super) trait Request: Send + Sync + 'static {
    type Reply: Send;
    const CALL: Call;

    /// Returns how many bytes this request adds to a group, or `None` if it is always sent alone.
    fn bytes(&self) -> Option<usize>;

    fn alone(&self, store: &dyn Backend) -> impl Future<Output = Result<Self::Reply>> + Send;

    /// Returns one reply for each request. `None` means that nothing was written, and that each one must be sent alone.
    fn together(
        store: &dyn Backend,
        requests: &[&Self],
    ) -> impl Future<Output = Result<Option<Vec<Self::Reply>>>> + Send;
}

/// A linearizable get. It never joins a group that is already in flight, so it sees all writes that finished before it
/// began.
impl Request for Key {
    type Reply = Fetched;
    const CALL: Call = Call::Read;

    fn bytes(&self) -> Option<usize> {
        Some(self.len())
    }

    async fn alone(&self, store: &dyn Backend) -> Result<Fetched> {
        store.get(self, &Read::default()).await
    }

    async fn together(store: &dyn Backend, requests: &[&Self]) -> Result<Option<Vec<Fetched>>> {
        let mut keys = Vec::with_capacity(requests.len());
        let mut places = HashMap::with_capacity(requests.len());
        for &key in requests {
            places.entry(key).or_insert_with(|| {
                keys.push(key.clone());
                keys.len() - 1
            });
        }
        match read(store, keys).await {
            Ok(found) => {
                Ok(found.and_then(|found| requests.iter().map(|key| found.get(*places.get(key)?).cloned()).collect()))
            }
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        }
    }
}

/// Reads different keys at one revision.
async fn read(store: &dyn Backend, keys: Vec<Key>) -> Result<Option<Vec<Fetched>>> {
    if let [key] = keys.as_slice() {
        return Ok(Some(vec![key.alone(store).await?]));
    }
    if !store.capabilities().contains(Capabilities::NATIVE_TXN) {
        return store.get_together(&keys).await;
    }
    let then = keys.into_iter().map(|key| NativeOp::Get { key }).collect();
    let reply = store.native_txn(&NativeTxn { then, ..NativeTxn::default() }).await?;
    let fetched = |result| match result {
        NativeResult::Get(entry) => Some(Fetched { entry, revision: reply.revision }),
        _ => None,
    };
    Ok(reply.results.into_iter().map(fetched).collect())
}

/// A commit that writes one key.
impl Request for Batch {
    type Reply = Outcome;
    const CALL: Call = Call::Write;

    /// Groups only plain puts. A failed condition would abort the whole group. On Consul, a read can normally determine
    /// the outcome after a lost reply, but a put that returns the previous entry would leave the whole group ambiguous.
    fn bytes(&self) -> Option<usize> {
        match (self.guards.as_slice(), self.ops.as_slice()) {
            ([], [Op::Put { key, value, previous: false, .. }]) => Some(key.len() + value.len()),
            _ => None,
        }
    }

    async fn alone(&self, store: &dyn Backend) -> Result<Outcome> {
        store.commit(self).await
    }

    async fn together(store: &dyn Backend, requests: &[&Self]) -> Result<Option<Vec<Outcome>>> {
        let ops = requests.iter().flat_map(|batch| &batch.ops).cloned().collect();
        match store.commit(&Self { guards: Vec::new(), ops }).await {
            Ok(Outcome::Committed { revision, results }) => {
                let outcome = |result| Outcome::Committed { revision, results: vec![result] };
                Ok(Some(results.into_iter().map(outcome).collect()))
            }
            Ok(Outcome::Conflict) => Ok(None),
            Err(error) if is_refusal(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether the store wrote nothing, for a reason that may apply to only some of the puts.
fn is_refusal(error: &Error) -> bool {
    use ErrorKind::{Contention, Internal, InvalidArgument, LeaseNotFound, PermissionDenied, TooLarge};
    error.retry() != Retry::Ambiguous
        && matches!(
            error.kind(),
            PermissionDenied | LeaseNotFound | TooLarge { .. } | InvalidArgument | Contention | Internal
        )
}
