//! Tests that `wait_for` keeps waiting if its watch ends without an error.

use kvdb_core::prelude::*;
use kvdb_recipes::{Condition, wait_for};

use crate::harness::in_memory::{Members, Plan, lacking, soon, until};

#[tokio::test]
async fn a_watch_that_ends_without_an_error_is_no_success() {
    let (members, backend) = Members::of(lacking(Capabilities::NATIVE_TXN));
    let plan = Plan::over(backend);
    let kv = plan.handle();
    kv.put("a", "1").await.unwrap();
    let script = members.script();
    let waiting = tokio::spawn({
        let kv = kv.clone();
        async move { wait_for(&kv, "a", Condition::Absent).await }
    });
    until("the watch", async || plan.count("watch") == 1).await;
    drop(script);
    until("another watch", async || plan.count("watch") > 1).await;
    assert!(!waiting.is_finished(), "the key is there");
    kv.delete("a").await.unwrap();
    assert_eq!(soon("the deletion", waiting).await.unwrap().unwrap(), None);
}
