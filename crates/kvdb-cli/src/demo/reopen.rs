//! All keys are still there after the store was closed and opened again.

use kvdb::Capabilities;
use kvdb::prelude::*;

use super::report::{Checked, Line, Proof, ensure};
use crate::failure::Failure;

const PROMISE: &str = "close and reopen";

/// Closes the store and opens it again, unless it is not durable. Returns the open handle.
pub(super) async fn check(
    kv: Handle,
    base: &str,
    open: &impl AsyncFn() -> kvdb::Result<Handle>,
) -> Result<(Line, Handle), Failure> {
    if !kv.capabilities().contains(Capabilities::DURABLE) {
        return Ok((Line::new(PROMISE, Ok(Proof::Absent(Capabilities::DURABLE))), kv));
    }
    let before = kv.list(base).listing().await;
    kv.close().await?;
    drop(kv);
    let kv = open().await?;
    let checked = compare(before, &kv, base).await;
    Ok((Line::new(PROMISE, checked), kv))
}

async fn compare(before: kvdb::Result<kvdb::Listing>, kv: &Handle, base: &str) -> Checked {
    let (before, after) = (before?, kv.list(base).listing().await?);
    let facts =
        |pair: &KvPair| (pair.key.clone(), pair.value.clone(), pair.created_index, pair.modified_index, pair.version);
    let kept = before.pairs.iter().map(facts).eq(after.pairs.iter().map(facts));
    ensure!(!before.pairs.is_empty(), "there was no key to keep");
    ensure!(kept, "not all of the {} keys are unchanged", before.pairs.len());
    // Use a write to get the store's revision, because a listing may only report the revision of its own keys.
    let (earlier, later) = (before.revision, kv.put(&format!("{base}/reopened"), "").await?.modified_index);
    ensure!(earlier < later, "the revision of the store went back from {earlier} to {later}");
    Ok(Proof::Held(format!("all {} keys still have their values and revisions", before.pairs.len())))
}
