//! Tests kvdb on a server that another app uses as a cache. The server may be full, busy or missing some of kvdb's
//! keys, and kvdb must stay within its own limits.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use kvdb_core::txn::Span;

use super::*;

const KIB: usize = 1024;

fn directory(name: &str) -> Span {
    Span::TextPrefix(format!("{name}/"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_history_stays_within_its_bytes() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let first = kv.put("a", "1").await.unwrap().modified_index;
    let mut revisions = Vec::new();
    for _ in 0..100 {
        revisions.push(kv.put("a", vec![7; 256 * KIB]).await.unwrap().modified_index);
    }
    // The allocator rounds sizes up by a quarter at most.
    let bytes: usize = server.ask(&format!("MEMORY USAGE {} SAMPLES 0", part("log")));
    assert!(bytes < 22 * KIB * KIB, "{bytes}");
    let after = async |revision| next(&mut kv.watch_key("a").after(revision).on_gap(OnGap::Fail).await?).await;
    assert!(matches!(after(first).await.unwrap_err().kind(), ErrorKind::Compacted { .. }));
    assert_eq!(after(revisions[90]).await.unwrap(), "+a");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_policy_that_can_evict_the_store_is_refused() {
    let server = Server::start(&["maxmemory 100mb"]);
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"] {
        server.run(&format!("CONFIG SET maxmemory-policy {policy}"));
        let error = refused(&server.endpoint, &plain()).await;
        assert_eq!(*error.kind(), ErrorKind::InvalidConfig);
        for words in ["maxmemory-policy", policy, "noeviction"] {
            assert_says(&error, words);
        }
    }
    assert_eq!(server.ask::<u64>("DBSIZE"), 0);
    for harmless in ["maxmemory 0", "maxmemory 100mb maxmemory-policy volatile-lru"] {
        server.run(&format!("CONFIG SET {harmless}"));
        connect(&server.endpoint, &plain()).await.put("a", "1").ttl(LONG).await.unwrap();
    }
    assert!(server.info("db0").contains("expires=0"), "no key has a TTL of the server");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_missing_part_of_the_store_is_an_error() {
    let server = Server::start(&[]);
    for name in PARTS {
        server.run("FLUSHALL");
        let kv = connect(&server.endpoint, &plain()).await;
        kv.put("a/1", "1").ttl(LONG).await.unwrap();
        let mut watch = kv.watch_tree("a").await.unwrap();
        assert_eq!(server.ask::<u64>(&format!("DEL {}", part(name))), 1);
        let errors = [
            kv.list("a").await.unwrap_err(),
            kv.count("a").await.unwrap_err(),
            kv.get("a/1").await.unwrap_err(),
            kv.put("a/2", "2").await.unwrap_err(),
            refused(&server.endpoint, &plain()).await,
        ];
        for error in errors {
            assert_eq!(*error.kind(), ErrorKind::Corrupt, "{name}: {error:?}");
        }
        if name == "log" {
            next(&mut watch).await.unwrap_err();
        }
        assert_eq!(server.ask::<usize>("DBSIZE"), PARTS.len() - 1, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_full_server_refuses_puts_and_still_renews_releases_and_deletes() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let lock = kv.lock("job").ttl(LONG).await.unwrap();
    let lease = kv.lease(LONG).await.unwrap();
    kv.put("leased", "1").lease(&lease).await.unwrap();
    fill(&kv, "tree", 3, b"1", None).await;
    server.run("CONFIG SET maxmemory 1");
    server.run("SCRIPT FLUSH");

    let before = server.content();
    assert_eq!(*kv.put("new", "1").await.unwrap_err().kind(), ErrorKind::StorageFull);
    let replaced = kv.txn().then(txn::delete("leased")).then(txn::put("new", "1")).await;
    assert_eq!(*replaced.unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(server.content(), before);

    let newcomer = connect(&server.endpoint, &plain()).await;
    let mut watch = newcomer.watch_key("leased").await.unwrap();
    kv.keep_alive(&lease.id).await.unwrap();
    lock.release().await.unwrap();
    kv.delete("tree/000000").await.unwrap();
    kv.delete_tree("tree").await.unwrap();
    kv.revoke(&lease.id).await.unwrap();
    assert_eq!(next(&mut watch).await.unwrap(), "-leased");
    assert!(newcomer.list("").await.unwrap().is_empty());
    assert!(newcomer.lock_holder("job").await.unwrap().is_none());
}

/// Checks that a write is refused as safe to retry with this cause, until `repair`, and that it wrote nothing.
async fn assert_passing_refusal(store: &RedisBackend, cause: &str, repair: impl FnOnce()) {
    let error = write(store, cause, "1").await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error:?}");
    assert_says(&error, cause);
    repair();
    until("the server works again", async || read(store, cause).await.is_ok()).await;
    assert_eq!(read(store, cause).await.unwrap(), None);
    write(store, cause, "1").await.unwrap();
}

/// Sends a command without waiting for its reply, and waits until the server refuses others with this code.
async fn occupy(server: &Server, command: &mut redis::Cmd, code: &str) -> redis::Connection {
    let mut connection = server.connection();
    connection.send_packed_command(&command.get_packed_command()).unwrap();
    until(code, async || server.try_ask::<u64>("DBSIZE").is_err_and(|error| error.code() == Some(code))).await;
    connection
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn refusals_of_the_server_are_safe_to_retry_and_name_their_cause() {
    let server = Server::start(&["enable-debug-command yes", "loading-process-events-interval-bytes 1024"]);
    let store = open(&server.endpoint, &plain()).await.unwrap();
    write(&store, "a", "1").await.unwrap();

    server.run("SCRIPT FLUSH");
    write(&store, "a", "2").await.unwrap();

    server.run("CONFIG SET min-replicas-to-write 1");
    assert_passing_refusal(&store, "NOREPLICAS", || server.run("CONFIG SET min-replicas-to-write 0")).await;

    let nobody = server.proxy();
    nobody.cut().unwrap();
    server.run(&format!("REPLICAOF 127.0.0.1 {}", nobody.port()));
    assert_passing_refusal(&store, "READONLY", || server.run("REPLICAOF NO ONE")).await;

    server.run("CONFIG SET busy-reply-threshold 10");
    let _endless = occupy(&server, redis::cmd("EVAL").arg("while true do end").arg(0), "BUSY").await;
    assert_passing_refusal(&store, "BUSY", || server.run("SCRIPT KILL")).await;

    server.run("DEBUG POPULATE 2000 cache 1024");
    server.run("CONFIG SET rdbcompression no key-load-delay 50000");
    let _reloading = occupy(&server, redis::cmd("DEBUG").arg("RELOAD"), "LOADING").await;
    assert_passing_refusal(&store, "LOADING", || server.run("CONFIG SET key-load-delay 0")).await;

    let snapshot = server.directory.join(server.ask::<Vec<String>>("CONFIG GET dbfilename").remove(1));
    std::fs::remove_file(&snapshot).unwrap();
    std::fs::create_dir(&snapshot).unwrap();
    redis::cmd("CONFIG").arg(&["SET", "save", "3600 1"]).exec(&mut server.connection()).unwrap();
    server.run("BGSAVE");
    until("the snapshot has failed", async || server.info("rdb_last_bgsave_status") == "err").await;
    assert_passing_refusal(&store, "MISCONF", || server.run("CONFIG SET stop-writes-on-bgsave-error no")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_missing_right_is_refused_before_anything_is_written() {
    let server = Server::start(&[]);
    for exists in [false, true] {
        if exists {
            connect(&server.endpoint, &plain()).await.put("a", "1").await.unwrap();
        }
        let before = server.content();
        for rules in ["-xadd", "-zadd", "-hset", "-hdel", "-zrem", "-time", "-@scripting", "resetkeys %R~kvdb:*"] {
            server.add_user(rules);
            let error = refused(&server.endpoint, &as_user(plain())).await;
            assert_eq!(*error.kind(), ErrorKind::PermissionDenied, "{rules}: {error:?}");
        }
        assert_eq!(server.content(), before);
        assert_eq!(server.ask::<u64>("DBSIZE") > 0, exists);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_transaction_that_fails_half_way_leaves_nothing() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    let full = kv.lease(LONG).await.unwrap();
    let revoked = kv.lease(LONG).await.unwrap();
    kv.revoke(&revoked.id).await.unwrap();
    fill(&kv, "many", 2000, b"1", Some(&full.id)).await;
    kv.put("many/more", "1").await.unwrap();
    fill(&kv, "large", 5, &[7; 500 * KIB], None).await;
    kv.put("old", "1").await.unwrap();
    let long_names = format!("long/{}", "n".repeat(1900));
    for part in 0..3 {
        fill(&kv, &format!("{long_names}{part}"), 400, b"1", None).await;
    }
    let before = server.content();
    let failure = async |last: TxnOp| {
        let error =
            kv.txn().then(txn::put("new", "1")).then(txn::delete("old")).then(last).await.map(drop).unwrap_err();
        assert!(server.content() == before, "{error:?}");
        error.kind().clone()
    };
    assert_eq!(failure(txn::put("a", "1").lease(&revoked.id)).await, ErrorKind::LeaseNotFound);
    let too_large = [
        txn::put("a", "1").lease(&full.id),
        txn::list(directory("many")),
        txn::delete_all(directory("many")),
        txn::list(directory("large")),
        txn::delete_all(directory("large")),
        txn::delete_all(directory("long")),
    ];
    for last in too_large {
        assert!(matches!(failure(last).await, ErrorKind::TooLarge { .. }));
    }
    let lists = (0..3).fold(kv.txn(), |all, _| all.then(txn::list(Span::TextPrefix("many/000".to_owned()))));
    assert!(
        matches!(lists.await.map(drop).unwrap_err().kind(), ErrorKind::TooLarge { .. }),
        "the bound is for all ranges"
    );
    kv.put("many/000000", "2").lease(&full).await.unwrap();
    assert_eq!(kv.list("large").await.unwrap().len(), 5);
    assert_eq!(kv.delete_tree("large").await.unwrap(), 5);
    kv.revoke(&full.id).await.unwrap();
    assert_eq!(kv.list("many").names().await.unwrap(), ["many/more"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_list_of_many_pages_shows_one_revision_beside_a_writer() {
    const KEYS: usize = 4000;
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    fill(&kv, "a", KEYS, &[b'0'; 500], None).await;
    let mut model: BTreeMap<_, _> =
        kv.list("a").await.unwrap().into_iter().map(|pair| (pair.key, pair.value)).collect();
    assert_eq!(model.len(), KEYS);
    let mut step = 0;
    for is_reverse in [false, true] {
        let mut expected: Vec<_> = model.clone().into_iter().collect();
        let mut list = kv.list("a");
        if is_reverse {
            expected.reverse();
            list = list.reverse();
        }
        let mut pages = list.pages().await.unwrap();
        let mut listed = Vec::new();
        let mut count = 0;
        while let Some(page) = pages.try_next().await.unwrap() {
            count += 1;
            listed.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value)));
            // Replaces, deletes and adds keys on both sides of the list's position, some of them twice.
            for _ in 0..60 {
                step += 1;
                let key = format!("a/{:06}{}", step % 97 * 43, ["", "", "+"][step % 3]);
                if step % 4 == 0 && model.remove(&key).is_some() {
                    kv.delete(&key).await.unwrap();
                } else {
                    model.insert(key.clone(), kv.put(&key, step.to_string()).await.unwrap().value);
                }
            }
        }
        assert!(count > 2, "{count} pages");
        assert!(listed == expected, "reverse: {is_reverse}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_handle_has_one_connection_and_one_more_for_all_its_watches() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let kv = connect(&address(&way), &plain()).await;
    join_all((0..50).map(async |_| kv.put("a", "1").await.unwrap())).await;
    until("the calls share a connection", async || way.open() == 1).await;
    let mut watches = join_all((0..50).map(async |_| kv.watch_key("a").await.unwrap())).await;
    kv.put("a", "2").await.unwrap();
    for watch in &mut watches {
        assert_eq!(next(watch).await.unwrap(), "+a");
    }
    until("the watches have their connection", async || way.open() == 2).await;
    kv.close().await.unwrap();
    until("the connections are closed", async || way.open() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn nested_transactions_with_too_many_writes_fail_without_a_change() {
    use kvdb_core::{ErrorKind, KeyRange, NativeOp, NativeTxn, Scan};
    const MOST_CHANGES: usize = 2_665;
    let server = Server::start(&[]);
    let store = open(&server.endpoint, &plain()).await.unwrap();
    let txn = |then| NativeTxn { then, ..NativeTxn::default() };
    let puts = |part: usize, value: &'static str| {
        let put = |number| Op::Put {
            key: format!("{part}/{number}").as_str().into(),
            value: value.into(),
            lease: None,
            previous: false,
        };
        txn((0..500).map(put).map(NativeOp::Write).collect())
    };
    for part in 0..9 {
        store.native_txn(&puts(part, "old")).await.unwrap();
    }
    let mut parts: Vec<_> = (0..9).map(|part| NativeOp::Txn(puts(part, "new"))).collect();
    // The script stores the earlier writes before it runs a list.
    parts.insert(1, NativeOp::List { range: KeyRange::prefix(b"none/"), scan: Scan::default() });
    let error = store.native_txn(&txn(parts)).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::TooLarge { limit: MOST_CHANGES });
    assert_eq!(read(&store, "0/0").await.unwrap().unwrap(), "old");

    let writes: Vec<_> = (0..9).flat_map(|part| puts(part, "new").then).take(MOST_CHANGES).collect();
    let largest = writes.chunks(500).map(|part| NativeOp::Txn(txn(part.to_vec()))).collect();
    store.native_txn(&txn(largest)).await.unwrap();
    assert_eq!(read(&store, "0/0").await.unwrap().unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_lease_has_up_to_2_mib_of_keys_and_values() {
    let server = Server::start(&[]);
    let store = open(&server.endpoint, &plain()).await.unwrap();
    let (lease, _) = store.grant(LONG).await.unwrap();
    let put = async |key: &str, bytes: usize| {
        let value = vec![7; bytes - key.len()].into();
        let put = Op::Put { key: key.into(), value, lease: Some(lease.clone()), previous: false };
        store.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await
    };
    for key in ["a", "b", "c"] {
        put(key, 512 * KIB).await.unwrap();
    }
    let error = put("d", 512 * KIB + 1).await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::TooLarge { limit: 2048 * KIB });
    assert_says(&error, "use several leases");
    assert_eq!(read(&store, "d").await.unwrap(), None);
    put("d", 512 * KIB).await.unwrap();
}
