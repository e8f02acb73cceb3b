//! Tests that a string prefix covers exactly the keys that start with it (contract 1.9).

use kvdb_core::prelude::*;
use kvdb_testsuite::help::expect_next_key;
use kvdb_testsuite::{Ctx, Proof, ensure_eq};

tests! {
    EveryStore {
        "1.9 a text prefix covers exactly the keys that begin with it" => covers;
    }
}

async fn covers(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut watch = kv.watch_text_prefix("d/vol").await?;
    for key in ["d/vo", "d/vom"] {
        kv.put(key, "1").await?;
    }
    let covered = ["d/vol", "d/vol-1", "d/vol/a", "d/volü"];
    for key in covered {
        kv.put(key, "1").await?;
        expect_next_key(&mut watch, key).await?;
    }
    ensure_eq!(kv.list_text_prefix("d/vol").names().await?, covered);
    ensure_eq!(kv.list_text_prefix("").count().await?, 6);
    let trimmed = ctx.open_with(Options::new().set("trim_slashes", true)).await?;
    ensure_eq!(trimmed.list_text_prefix("/d//vol/").names().await?, ["d/vol/a"]);
    kv.delete_opts(Target::TextPrefix("d/vol"), kvdb_core::DeleteOptions::default()).await?;
    ensure_eq!(kv.list("d").names().await?, ["d/vo", "d/vom"]);
    Ok(())
}
