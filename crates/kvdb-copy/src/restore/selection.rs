//! Refuses a selection that matches nothing, and suggests what was meant.

use std::collections::BTreeSet;

use kvdb_core::key_text::escape;
use kvdb_core::{Error, ErrorKind, Kvdb as _, KvdbExt as _, Refusal, Result};

use super::Restore;
use super::compare::Differences;
use super::scope::{below, find};
use crate::sorted::stored_directory;

/// Fails if the user has named a directory or a key that neither the dump nor the store has.
pub(super) async fn check(restore: &Restore, differences: &Differences<'_>) -> Result<()> {
    let pairs = &restore.dump.pairs;
    for name in restore.directories.iter().filter(|name| !name.is_empty()) {
        let directory = stored_directory(&restore.kv, name);
        if below(pairs, &directory).is_empty() && !differences.keys().any(|key| key.starts_with(&directory)) {
            return Err(refusal(restore, name, "has a key below this directory").await);
        }
    }
    for name in &restore.keys {
        let stored = restore.kv.info().stored_name(name);
        if find(pairs, &stored).is_none() && !differences.keys().any(|key| key == stored) {
            return Err(refusal(restore, name, "has this key").await);
        }
    }
    Ok(())
}

async fn refusal(restore: &Restore, name: &str, lacks: &str) -> Error {
    if restore.dump.keys.is_some() {
        let message =
            "this safety copy has only the keys that its restore changed, and none of them matches; use a snapshot";
        return Error::new(ErrorKind::NotFound, message).with_key(name);
    }
    let error = Error::new(ErrorKind::NotFound, format!("neither the snapshot nor the store {lacks}")).with_key(name);
    let Some(meant) = closest_name(restore, name).await else {
        return error.with_advice("check its spelling, and leave out the domain");
    };
    if let Some(directory) = meant.strip_suffix('/') {
        let advice = format!("did you mean `directory({})`?", escape(directory));
        return error.refused(Refusal::MeantDirectory(directory.to_owned()), &advice);
    }
    let advice = format!("did you mean `key({})`?", escape(&meant));
    error.refused(Refusal::MeantKey(meant), &advice)
}

/// Returns the key or directory whose name is closest to `name`, apart from the slashes at their ends and the domain. A directory
/// ends with a slash.
async fn closest_name(restore: &Restore, name: &str) -> Option<String> {
    let kv = &restore.kv;
    let typed = name.trim_matches('/');
    // The store has keys that the dump lacks, but reading all of their names would take too long.
    let stored_key = kv.get(typed).await.ok().flatten().filter(|pair| !pair.value.is_empty());
    let stored_below = kv.list(typed).limit(1).names().await.unwrap_or_default();
    let dumped = restore.dump.pairs.iter().chain(&stored_key).map(|pair| pair.key.as_str());
    let mut candidates = BTreeSet::new();
    for key in dumped.chain(stored_below.iter().map(String::as_str)) {
        candidates.insert(key);
        candidates.extend(key.match_indices('/').filter_map(|(slash, _)| key.get(..=slash)));
    }
    let typed_without_domain = typed.strip_prefix(&format!("{}/", kv.info().domain));
    let most_edits = (typed.len() / 3).clamp(1, 3);
    let distance = |candidate: &str| match candidate.trim_matches('/') {
        "" => None,
        candidate if Some(candidate) == typed_without_domain => Some(0),
        candidate if candidate.len().abs_diff(typed.len()) > most_edits => None,
        candidate => Some(strsim::osa_distance(candidate, typed)).filter(|edits| *edits <= most_edits),
    };
    let (_, closest) = candidates.into_iter().filter_map(|candidate| Some((distance(candidate)?, candidate))).min()?;
    Some(closest.to_owned())
}
