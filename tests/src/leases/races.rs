//! Tests that ending a lease deletes exactly the keys that are still attached to it after racing writes (contract 6.7).

use kvdb_core::prelude::*;
use kvdb_testsuite::{Ctx, Proof, ensure_eq};

tests! {
    EveryStore {
        "6.7 a lease ends with exactly the keys that racing writes have left to it", needs(LEASES) => racing_writes;
    }
}

async fn racing_writes(ctx: Ctx) -> Proof {
    let (kv, ttl) = (ctx.open().await?, ctx.ttl(std::time::Duration::from_secs(40)));
    let (ending, staying) = (kv.lease(ttl).await?, kv.lease(ttl).await?);
    let mut kept = Vec::new();
    for number in 0..45 {
        let key = format!("k/{number:02}");
        kv.put(&key, "first").lease(&ending).await?;
        let rival = async {
            match number % 3 {
                0 => kv.delete(&key).await,
                1 => kv.put(&key, "kept").await,
                _ => kv.put(&key, "kept").lease(&staying).await,
            }
        };
        let (rival, again) = tokio::join!(rival, kv.put(&key, "again").lease(&ending).into_future());
        if rival?.modified_index > again?.modified_index && number % 3 != 0 {
            kept.push(key);
        }
        kv.keep_alive(&ending).await?;
        kv.keep_alive(&staying).await?;
    }
    kv.revoke(&ending).await?;
    ensure_eq!(kv.list("k").names().await?, kept);
    Ok(())
}
