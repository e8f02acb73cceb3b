//! Tests concurrent calls that share a run of the script.

use kvdb_test_helpers::batching;

use super::*;

/// Returns how many times the server has run a script.
fn scripts(server: &Server) -> u64 {
    let statistics: String = server.ask("INFO commandstats");
    let (_, calls) = statistics.split_once("cmdstat_evalsha:calls=").unwrap();
    calls.split(',').next().unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn concurrent_calls_share_scripts_by_default() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let first = kv.put("first", "").await.unwrap().modified_index;
    let (puts, gets) = batching::requests_of_puts_and_gets(&kv, || scripts(&server)).await;
    assert_eq!([puts, gets], [5, 5], "one alone, then groups of 64");

    let mut watch = kv.watch_tree("mine").after(first).await.unwrap();
    for number in 0..256 {
        assert_eq!(next(&mut watch).await.unwrap(), format!("+mine/{number}"));
    }
    let before = scripts(&server);
    let keys = kv.list("mine").names().await.unwrap();
    let deleted = tokio::task::unconstrained(join_all(keys.iter().map(|key| kv.delete(key).into_future()))).await;
    assert!(deleted.iter().all(Result::is_ok));
    assert!(scripts(&server) - before < 32, "the watch runs scripts, too");
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn the_writes_of_a_group_without_a_reply_are_ambiguous_and_are_not_repeated() {
    const KEYS: [&str; 4] = ["lone", "a", "b", "c"];
    let server = Server::start(&[]);
    let way = server.proxy();
    let kv = connect(&address(&way), &plain()).await;
    let direct = connect(&server.endpoint, &plain()).await;
    kv.put("first", "").await.unwrap();
    way.drop_replies(LONG);
    let lose_reply = async {
        until("the group is applied", async || value(&direct, "c").await.is_some()).await;
        way.heal().unwrap();
    };
    let (written, ()) = tokio::join!(join_all(KEYS.map(|key| kv.put(key, "").into_future())), lose_reply);
    for (key, written) in KEYS.into_iter().zip(written) {
        assert_eq!(written.unwrap_err().retry(), Retry::Ambiguous, "{key}");
        assert_eq!(kv.get(key).await.unwrap().unwrap().version, Some(1), "{key}");
    }
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_full_server_runs_the_deletions_of_a_group_with_a_put() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    kv.put_many([("a", ""), ("b", "")]).await.unwrap();
    server.run("CONFIG SET maxmemory 1");
    let (first, put, second) =
        tokio::join!(biased; kv.delete("a").into_future(), kv.put("c", "").into_future(), kv.delete("b").into_future());
    assert!(first.is_ok() && second.is_ok());
    assert_eq!(*put.unwrap_err().kind(), ErrorKind::StorageFull);
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_transaction_that_fails_half_way_leaves_no_trace_in_its_group() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let lease = kv.lease(LONG).await.unwrap();
    let ended = kv.lease(LONG).await.unwrap();
    kv.revoke(&ended.id).await.unwrap();
    let large = vec![7; 100_000];
    let failing = || kv.txn().then(txn::put("a", large.clone()).lease(&lease)).then(txn::put("b", "").lease(&ended));
    let creating = || kv.txn().when(txn::absent("a")).then(txn::put("a", "").lease(&lease));
    // If the failed puts still counted for the lease, it would overflow.
    for _ in 0..25 {
        let replies = join_all([failing(), failing(), creating()].map(IntoFuture::into_future)).await;
        let [Err(_), Err(error), Ok(created)] = &replies[..] else { panic!("{replies:?}") };
        assert!(*error == ErrorKind::LeaseNotFound && created.succeeded);
        assert_eq!(kv.delete("a").await.unwrap().version, Some(1));
    }
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_group_that_replaces_many_large_values_is_finished_alone() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let keys: Vec<String> = (0..12).map(|number| format!("large/{number:06}")).collect();
    fill(&kv, "large", keys.len(), &[7; 400_000], None).await;
    assert!(join_all(keys.iter().map(|key| kv.put(key, "").into_future())).await.iter().all(Result::is_ok));
    fill(&kv, "large", keys.len(), &[7; 400_000], None).await;
    let deleted = join_all(keys.iter().map(|key| kv.delete(key).into_future())).await;
    assert!(deleted.into_iter().all(|pair| pair.unwrap().version == Some(3)));
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn grouped_puts_keep_the_history_within_its_bound() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain().set("history_bytes", 1 << 20)).await;
    let keys: Vec<String> = (0..64).map(|number| number.to_string()).collect();
    for _ in 0..100 {
        join_all(keys.iter().map(async |key| kv.put(key, vec![7; 500]).await.unwrap())).await;
    }
    let entries: u64 = server.ask(&format!("XLEN {}", part("log")));
    assert!((300..1_100).contains(&entries), "{entries} of 6,400 entries of 1 kB");
}
