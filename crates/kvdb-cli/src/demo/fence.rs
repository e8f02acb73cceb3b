//! A former lock holder cannot write any more, because its fence is checked with the write.

use kvdb::prelude::*;

use super::report::{Checked, Proof, ensure};

pub(super) async fn check(kv: &Handle, base: &str) -> Checked {
    let (name, key) = (format!("{base}/fenced"), format!("{base}/fenced-log"));
    let first = kv.lock(&name).id("first").await?;
    let old = first.fence();
    kv.put(&key, "by the first").fenced_by(old.clone()).await?;
    first.release().await?;
    let second = kv.lock(&name).id("second").await?;
    let kept = kv.put(&key, "by the second").fenced_by(&second).await?;
    let late = kv.put(&key, "by the first, too late").fenced_by(old.clone()).await;
    let read = kv.get(&key).await?;
    let token = second.fencing_token();
    second.release().await?;
    match late {
        Ok(pair) => {
            let at = pair.modified_index;
            return Err(
                format!("a former lock holder (token {}) could still write, at revision {at}", old.token()).into()
            );
        }
        Err(error) if *error.kind() == ErrorKind::LockLost => {}
        Err(error) => return Err(error.into()),
    }
    ensure!(read.is_some_and(|read| read.value == kept.value), "the write of the current lock holder was lost");
    Ok(Proof::Held(format!(
        "a write with the old token {} was refused (LockLost), the one with token {token} succeeded",
        old.token()
    )))
}
