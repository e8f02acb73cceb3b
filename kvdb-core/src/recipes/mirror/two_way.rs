//! Detects a mirror in the opposite direction.

use super::route::Route;
use super::target::{RECIPE, Target};
use crate::{LockLayout, Result};

/// Returns whether a running mirror seems to write the source's directory from the target. This is only a guess, because two
/// servers can have the same address, such as `localhost`.
pub(super) async fn is_suspected(route: &Route) -> Result<bool> {
    let source = route.from.engine();
    // If the user may not read positions, stop here: a list could warn of the keys that it hides.
    source.peek(&source.note_key(RECIPE, &route.prefix)?).await?;
    let ours = route.directory();
    let mut reverse = Route::new(&route.to, &route.from);
    for (theirs, stored) in source.notes(RECIPE).await? {
        let overlaps = ours.starts_with(&theirs) || theirs.starts_with(&ours);
        reverse.prefix = theirs;
        if overlaps
            && reverse.position(&stored).is_some()
            && source.lock_queue(&Target::lock_name(&reverse.prefix), LockLayout::Kvdb).await? > 0
        {
            return Ok(true);
        }
    }
    Ok(false)
}
