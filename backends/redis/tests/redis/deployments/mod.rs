//! Runs slow scenarios: silent and slow connections, and idle handles.

mod failovers;

use kvdb_test_helpers::silence::Store;

use super::*;

/// Longer than a client waits before it leaves a silent connection.
const PATIENCE: Duration = Duration::from_secs(12);

const STORE: Store = Store {
    factory: &FACTORY,
    rare_checks: &[],
    start: || kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default()).unwrap().cluster,
};

kvdb_test_helpers::silence_tests!(STORE, "needs: redis; run: soak-timing");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn a_slow_connection_is_kept() {
    const VALUE_BYTES: u64 = 480_000;
    let server = Server::start(&[]);
    let large = vec![7; VALUE_BYTES as usize];
    let direct = connect(&server.endpoint, &plain()).await;
    direct.put("read", &large).await.unwrap();
    join_all(["get", "put", "watch"].map(async |call| {
        let way = server.proxy();
        let kv = connect(&address(&way), &plain()).await;
        let mut watch = kv.watch_key("watched").await.unwrap();
        way.limit(VALUE_BYTES / PATIENCE.as_secs());
        match call {
            "get" => assert!(value(&kv, "read").await.unwrap() == large),
            "put" => {
                // The replies to small calls must not shorten the time of a large one.
                let small = async {
                    loop {
                        kv.get("a").await.unwrap();
                    }
                };
                tokio::select! {
                    biased;
                    () = small => {}
                    written = kv.put("written", &large).into_future() => drop(written.unwrap()),
                }
            }
            _ => {
                direct.put("watched", &large).await.unwrap();
                assert_eq!(next(&mut watch).await.unwrap(), "+watched");
            }
        }
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn a_late_script_of_a_call_that_was_given_up_leaves_no_lock() {
    let server = Server::start(&[]);
    let slow = server.proxy();
    let spare = server.proxy();
    spare.cut().unwrap();
    let kv = try_connect(&[address(&slow), address(&spare)], &plain().without("dial_timeout")).await.unwrap();
    // The lease of this lock is shared, and stays.
    let other = kv.lock("other").ttl(LONG).await.unwrap();
    spare.heal().unwrap();
    slow.stall();
    let given_up = timeout(Duration::from_millis(500), kv.lock("job").ttl(LONG).into_future()).await;
    given_up.unwrap_err();
    until("the handle has left the connection", async || spare.connections() > 0 && kv.get("a").await.is_ok()).await;
    // Time for the handle to clean up, before the script arrives.
    sleep(Duration::from_secs(2)).await;
    let forwarded = slow.bytes_up();
    slow.heal().unwrap();
    until("the late bytes have arrived", async || slow.bytes_up() > forwarded && slow.open() == 0).await;

    let direct = connect(&server.endpoint, &plain()).await;
    direct.lock("job").wait(Duration::from_secs(20)).await.unwrap().release().await.unwrap();
    assert!(other.is_held());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn an_idle_handle_sends_little_with_a_watch_and_nothing_without() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let kv = connect(&address(&way), &plain()).await;
    let watches = join_all((0..20).map(async |_| kv.watch_key("a").await.unwrap())).await;
    server.run("CONFIG RESETSTAT");
    let start = Instant::now();
    sleep(Duration::from_secs(3)).await;
    for command in ["cmdstat_evalsha", "cmdstat_xread"] {
        let calls: u64 = server.info(command).split(['=', ',']).nth(1).unwrap_or("0").parse().unwrap();
        assert!(calls <= start.elapsed().as_secs() + 3, "{command}: {calls}");
    }
    drop(watches);
    until("the connection of the watches is closed", async || way.open() == 1).await;
    let sent = way.bytes_up();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(way.bytes_up(), sent);
}
