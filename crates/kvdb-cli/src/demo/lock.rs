//! Two holders compete for one lock.

use std::time::Duration;

use kvdb::prelude::*;
use tokio::task::JoinSet;

use super::report::{Checked, Proof, ensure};

/// How long to wait for the lock, which is released much sooner.
const WAIT: Duration = Duration::from_secs(20);

pub(super) async fn check(kv: &Handle, base: &str) -> Checked {
    let name = format!("{base}/lock");
    let first = kv.lock(&name).id("first").wait(WAIT).await?;
    let token = first.fencing_token();
    // A proxy can forward all other calls yet break keep-alives. Send two, as a lease's first may differ from the rest.
    let lease = first.lease.as_ref().ok_or("the lock has no lease")?;
    for _ in 0..2 {
        kv.lease_keep_alive(lease, CallOptions::default()).await?;
    }
    match kv.try_lock(&name).id("second").await {
        Ok(second) => {
            let other = second.fencing_token();
            second.release().await?;
            return Err(format!("two holders had the lock at the same time, with tokens {token} and {other}").into());
        }
        Err(error) => match error.kind() {
            ErrorKind::LockTimeout { holder } => {
                let named = holder.as_deref() == Some("first");
                ensure!(named, "the error named the holder {holder:?}, not \"first\"");
            }
            _ => return Err(error.into()),
        },
    }
    let mut waiter = JoinSet::new();
    {
        let (kv, name) = (kv.clone(), name.clone());
        waiter.spawn(async move { kv.lock(&name).id("second").wait(WAIT).await });
    }
    first.release().await?;
    let second = match waiter.join_next().await {
        Some(Ok(second)) => second?,
        _ => return Err("the task that waited for the lock ended early".into()),
    };
    let next = second.fencing_token();
    second.release().await?;
    ensure!(token < next, "the tokens do not rise: {token}, then {next}");
    Ok(Proof::Held(format!(
        "\"second\" waited while \"first\" held and renewed the lock with token {token}, then got it with token {next}"
    )))
}
