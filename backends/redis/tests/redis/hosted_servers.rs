//! Tests the quirks of hosted Redis services, such as a constant run ID, unknown errors, clock jumps and connection
//! limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_recipes::Queue;
use kvdb_servers::{Hook, Verdict};

use super::*;

/// Starts a proxy that edits the replies of a server.
pub(super) fn editing(server: &Server, edit: impl Fn(&mut Vec<u8>) + Clone + Send + Sync + 'static) -> Proxy {
    Proxy::with_hook(server.member.port(), move || Editor(edit.clone())).unwrap()
}

struct Editor<F>(F);

impl<F: Fn(&mut Vec<u8>) + Send + Sync + 'static> Hook for Editor<F> {
    fn reply(&self, mut reply: Vec<u8>) -> Verdict {
        (self.0)(&mut reply);
        Verdict::Forward(reply)
    }
}

pub(super) fn overwrite(reply: &mut [u8], field: &str, value: &[u8]) {
    if let Some(at) = reply.windows(field.len()).position(|text| text == field.as_bytes()) {
        reply[at + field.len()..][..value.len()].copy_from_slice(value);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_constant_run_id_does_not_hide_a_restart() {
    let server = Server::start(&[]);
    let proxy = editing(&server, |reply| overwrite(reply, "run_id:", &[b'0'; 40]));
    let endpoint = proxy.endpoint();
    let epoch = async || {
        connect(&endpoint, &plain()).await.put("a", "1").await.unwrap();
        server.ask::<String>(&format!("HGET {} epoch", part("header")))
    };
    let first = epoch().await;
    assert_eq!(epoch().await, first);
    server.save_and_restart();
    assert_ne!(epoch().await, first);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_32_bit_server_is_refused_before_the_first_write() {
    let server = Server::start(&[]);
    let proxy = editing(&server, |reply| overwrite(reply, "arch_bits:", b"32"));
    let endpoint = proxy.endpoint();
    assert_says(&refused(&endpoint, &plain()).await, "32-bit");
    assert_eq!(server.ask::<u64>("DBSIZE"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn an_unknown_error_ends_no_watch_and_no_worker() {
    // The replies to AUTH and SELECT, to HELLO, and to a script.
    for spoiled in ["+OK", "*14\r\n", "*3\r\n$2\r\nok"] {
        let server = Server::start(&[]);
        server.add_user("");
        let errors = Arc::new(AtomicUsize::new(0));
        let left = Arc::clone(&errors);
        let edit = move |reply: &mut Vec<u8>| {
            if reply.starts_with(spoiled.as_bytes())
                && left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
            {
                *reply = b"-ERR the backend is not ready\r\n".to_vec();
            }
        };
        let proxy = editing(&server, edit);
        let kv = connect(&proxy.endpoint(), &as_user(plain())).await;
        let mut watch = kv.watch_key("a").await.unwrap();
        let queue = Queue::new(&kv, "mail");
        server.run("CLIENT KILL USER app");
        errors.store(6, Ordering::SeqCst);
        let direct = connect(&server.endpoint, &plain()).await;
        let produce = async {
            until("the errors are over", async || errors.load(Ordering::SeqCst) == 0).await;
            direct.put("a", "1").await?;
            Queue::new(&direct, "mail").put("job").await
        };
        let (event, job, id) = tokio::try_join!(next(&mut watch), queue.next(), produce).unwrap();
        assert!(event == "+a" && job.id == id);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_clock_that_steps_back_costs_one_delay_and_one_ttl() {
    const STEP_MILLIS: u64 = 24 * 3_600_000;
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    for number in 0..250 {
        kv.put(&format!("leased/{number}"), "1").ttl(LONG).await.unwrap();
    }
    // The stored times move forward, because the test cannot move the clock back.
    let latest = || server.ask::<Vec<(Vec<u8>, u64)>>(&format!("ZRANGE {} -1 -1 WITHSCORES", part("deadlines")))[0].1;
    let before = latest();
    let began: u64 = server.ask(&format!("HINCRBY {} began {STEP_MILLIS}", part("header")));
    server.run(&format!("HSET {} clock {began}", part("header")));
    for lease in server.ask::<Vec<Vec<u8>>>(&format!("ZRANGE {} 1 -1", part("deadlines"))) {
        redis::cmd("ZINCRBY")
            .arg(part("deadlines"))
            .arg(STEP_MILLIS)
            .arg(lease)
            .exec(&mut server.connection())
            .unwrap();
    }
    let later = connect(&server.endpoint, &delayed(Duration::from_millis(200))).await;
    let lease = later.lease(LONG).await.unwrap();
    until("the delay is over", async || later.create("claim", "1").lease(&lease).await.is_ok()).await;
    assert!((before..before + STEP_MILLIS / 2).contains(&latest()));
    assert_eq!(kv.count("leased").await.unwrap(), 250);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn an_idle_connection_has_tcp_keepalive() {
    let server = Server::start(&[]);
    let kv = connect(&server.endpoint, &plain()).await;
    kv.put("a", "1").await.unwrap();
    let port = format!(":{:04X}", server.member.port());
    let has_timer = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns[2].ends_with(&port) && columns[5].starts_with("02:")
    };
    until("the timer runs", async || std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(has_timer)).await;
}

#[cfg(any(feature = "tls", feature = "tls-ring"))]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn maxclients_is_named_with_tls() {
    let server =
        kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default().tls(kvdb_servers::Tls::Server)).unwrap();
    let options = plain().set("ca_file", server.certs().unwrap().ca().display());
    let kv = connect(&server.endpoints()[0], &options).await;
    kv.put("a", "1").await.unwrap();
    server.redis(0, &["CONFIG", "SET", "maxclients", "1"]).unwrap();
    let error = refused(&server.endpoints()[0], &options).await;
    assert!(error.is_transient() && error.message().contains("maxclients"), "{error}");
}
