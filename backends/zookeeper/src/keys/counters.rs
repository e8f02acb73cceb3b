//! Handles the overflow of the 32-bit counters on which a multi's conditions rely.
//!
//! | counter | what the server does |
//! |---|---|
//! | a znode's `version` | wraps, and before 3.10 it passes -1, which in a request matches every version |
//! | a directory's count of creations | stops at `i32::MAX` (`DataTree.createNode`) |
//! | `cversion`, which is twice that count minus the children | wraps after 2^30 creations |

use bytes::Bytes;

use crate::connection::wire::ANY_VERSION;
use crate::keys::plan::{Act, Step, View};

/// Replaces each condition on the version -1 by a write and a condition on the version 0. A znode that was only to be checked keeps
/// its value.
pub(crate) fn with_exact_versions(steps: Vec<Step>, view: &View) -> Vec<Step> {
    let mut exact = Vec::with_capacity(steps.len());
    for step in steps {
        let present = || view.of(&step.path).map_or_else(Bytes::new, |(value, _)| value.clone());
        let acts = match &step.act {
            Act::Set { value, version: Some(ANY_VERSION) } => [set(value.clone()), Act::Check(Some(0))],
            Act::Check(Some(ANY_VERSION)) => [set(present()), Act::Check(Some(0))],
            Act::Delete(Some(ANY_VERSION)) => [set(present()), Act::Delete(Some(0))],
            _ => {
                exact.push(step);
                continue;
            }
        };
        exact.extend(acts.map(|act| Step { role: step.role, path: step.path.clone(), act }));
    }
    exact
}

const fn set(value: Bytes) -> Act {
    Act::Set { value, version: None }
}
