//! Detects that the source has lost data. A *proof* is a message that describes conclusive evidence of a loss.
//!
//! A healthy mirror must keep running unattended, so symptoms that also occur in healthy stores do not count. These
//! include mass deletions, a gap in the history, a new epoch, and a list with a lower revision on a store without
//! history.

use super::follow::present;
use super::position::detail;
use super::route::Route;
use crate::backend::details;
use crate::portworx::DetailedError;
use crate::{Error, ErrorKind, Kvdb as _, Result, Revision};

/// Returns a proof if the source has lost data since it was at revision `copied`.
pub(super) async fn since(route: &Route, copied: Revision) -> Result<Option<String>> {
    let Route { from, prefix, .. } = route;
    let now = match route.source_has_history() {
        true => Some(present(from, prefix).await?),
        false => from.engine().revision_below(prefix, copied).await?,
    };
    if let Some(now) = now.filter(|now| *now < copied) {
        return Ok(Some(went_back(copied, now)));
    }
    // The request above has refreshed the store's details. At revision 1, the store did not exist yet.
    let created = detail(&from.info(), details::CREATED_REVISION).and_then(|created| created.parse::<u64>().ok());
    let is_new = copied.get() > 1 && created.is_some_and(|created| created > copied.get());
    Ok(is_new.then(|| "the source has lost its data and was created again".to_owned()))
}

/// Returns a proof if this error, from a watch or a read at a past revision, shows that the source has lost data.
pub(super) fn in_error(error: &Error) -> Option<String> {
    // A backend adds this detail if its feed has missed changes but the store has not lost data.
    let is_only_a_gap = *error == DetailedError::WatchRevisionCompacted;
    let is_proof = matches!(error.kind(), ErrorKind::FutureRevision { .. }) && !is_only_a_gap;
    is_proof.then(|| "the source was restored or replaced".to_owned())
}

pub(super) fn went_back(copied: Revision, now: Revision) -> String {
    format!("the source went back from revision {copied} to {now}")
}
