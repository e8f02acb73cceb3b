//! Combines plain puts into one commit.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Backend, Batch, Error, ErrorKind, Op, Outcome, Result, Retry};

use super::order::Turn;
use crate::{Call, Courier, Grouping, Lane, Results};

/// The maximum number of puts in a commit.
const CALLS: usize = 128;
/// The maximum size of a commit in bytes. Large values gain nothing from a shared request, and delay the small ones.
const BYTES: usize = 256 << 10;
/// Each commit waits for the disk, so larger groups are worth a long wait.
const PATIENCE: Duration = Duration::from_secs(1);

/// A commit that puts one key.
pub(super) struct Put {
    pub(super) batch: Batch,
    /// A group that has been sent keeps the turns of its puts, even of those that are cancelled.
    pub(super) _turn: Turn,
}

pub(super) struct Puts(Arc<dyn Backend>);

impl Puts {
    pub(super) fn start(store: &Arc<dyn Backend>) -> Lane<Self> {
        let limits = store.limits();
        let grouping = Grouping {
            calls: CALLS.min(limits.batch_ops).min(limits.leases_per_batch),
            // Half of the limit leaves room for a store that repeats or escapes keys.
            bytes: BYTES.min(limits.batch_bytes / 2),
            patience: PATIENCE,
        };
        Lane::start(Self(Arc::clone(store)), grouping)
    }
}

/// Returns how many bytes a batch adds to a group, or `None` if it is not a plain put.
///
/// A failed condition would abort the whole group. On Consul, a read can normally determine the outcome after a lost reply, but a put
/// that returns the previous entry would leave the whole group ambiguous.
pub(super) fn size(batch: &Batch) -> Option<usize> {
    match (batch.guards.as_slice(), batch.ops.as_slice()) {
        ([], [Op::Put { key, value, previous: false, .. }]) => Some(key.len() + value.len()),
        _ => None,
    }
}

impl Courier for Puts {
    type Request = Put;
    type Reply = Outcome;
    const CALL: Call = Call::Write;

    async fn send_alone(&self, put: &Put) -> Result<Outcome> {
        self.0.commit(&put.batch).await
    }

    async fn send_together(&self, puts: &[Put]) -> Result<Results<Outcome>> {
        let ops = puts.iter().flat_map(|put| &put.batch.ops).cloned().collect();
        match self.0.commit(&Batch { guards: Vec::new(), ops }).await {
            Ok(Outcome::Committed { revision, results }) => {
                let outcome = |result| Some(Ok(Outcome::Committed { revision, results: vec![result] }));
                Ok(results.into_iter().map(outcome).collect())
            }
            Ok(Outcome::Conflict) => Ok(Vec::new()),
            Err(error) if is_refusal(&error) => Ok(Vec::new()),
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
