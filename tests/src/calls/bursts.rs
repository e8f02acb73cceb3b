//! Tests more writes than a store can take within their timeout (contract 10.1).

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvdb_core::{KvdbExt, Retry};
use kvdb_testsuite::help::eventually;
use kvdb_testsuite::{Ctx, Proof, ensure};

const PUTS: usize = 20_000;

#[allow(clippy::print_stdout, reason = "`--nocapture` shows the counts")]
pub(super) async fn unsent(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put("warm", "").await?;
    let put = |number: usize| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.put(&format!("burst/{number}"), "").timeout(Duration::from_secs(1)).await })
    };
    let results = join_all((0..PUTS).map(put)).await;
    eventually("the store has caught up", || async { Ok(kv.put("warm", "").await.is_ok()) }).await?;
    let stored: HashSet<String> = kv.keys("burst").await?.into_iter().collect();
    let mut unsent = 0;
    let mut ambiguous = 0;
    for (number, result) in results.into_iter().enumerate() {
        let is_stored = stored.contains(&number.to_string());
        match result.expect("it does not panic") {
            Ok(_) => ensure!(is_stored, "the put {number} was acknowledged, but its key is missing"),
            Err(error) if error.retry() == Retry::Ambiguous => ambiguous += 1,
            Err(error) => {
                ensure!(error.retry() == Retry::Safe && !is_stored, "stored: {is_stored}; {error:?}");
                unsent += 1;
            }
        }
    }
    println!("of {PUTS} puts, {} are stored, {unsent} were not sent, and {ambiguous} are ambiguous", stored.len());
    Ok(())
}
