//! Tests leases when the server's clock jumps back, either temporarily or permanently.

use kvdb_servers::{Hook, Verdict};

use super::*;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const START: u64 = 1_800_000_000;

/// A server whose scripts see a clock that only the test moves. All times are in seconds.
struct Clocked {
    server: Server,
    proxy: Proxy,
}

impl Clocked {
    fn start() -> Self {
        let server = Server::start(&[]);
        let proxy = Proxy::with_hook(server.member.port(), || TestClock).unwrap();
        let clocked = Self { server, proxy };
        clocked.set(START);
        clocked
    }

    fn set(&self, time: u64) {
        self.server.run(&format!("MSET seconds {time} microseconds 0"));
    }

    async fn open(&self, options: &Options) -> RedisBackend {
        open(&self.proxy.endpoint(), options).await.unwrap()
    }
}

/// Makes a script read the time from the keys `seconds` and `microseconds`.
fn with_test_clock(script: &str) -> String {
    script.replace("call('TIME')", "call('MGET', 'seconds', 'microseconds')")
}

/// Replaces `TIME` in the scripts that a client loads.
struct TestClock;

impl Hook for TestClock {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        Some(packed(first_command(received)?).len())
    }

    fn request(&self, request: Vec<u8>) -> Verdict {
        let mut words = first_command(&request).unwrap();
        if words[0] == b"SCRIPT" && words[1] == b"LOAD" {
            words[2] = with_test_clock(&String::from_utf8_lossy(&words[2])).into();
        }
        Verdict::Forward(packed(words))
    }
}

/// Returns the words of the first command, once it is complete.
fn first_command(received: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(redis::from_redis_value(redis::parse_redis_value(received).ok()?).unwrap())
}

fn packed(words: Vec<Vec<u8>>) -> Vec<u8> {
    redis::Cmd::new().arg(words).get_packed_command()
}

/// Puts a key under a new lease.
async fn put_leased(store: &RedisBackend, key: &str, ttl: u64) -> LeaseId {
    let (lease, _) = store.grant(Duration::from_secs(ttl)).await.unwrap();
    let put = Op::Put { key: key.into(), value: "1".into(), lease: Some(lease.clone()), previous: false };
    store.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await.unwrap();
    lease
}

async fn exists(store: &RedisBackend, key: &str) -> bool {
    read(store, key).await.unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_clock_that_goes_back_and_returns_ends_no_lease_early() {
    let clock = Clocked::start();
    let store = clock.open(&plain()).await;
    // More leases than one call of the script corrects.
    let mut leases = Vec::new();
    for number in 0..250 {
        leases.push(put_leased(&store, &number.to_string(), HOUR).await);
    }
    clock.server.save_and_restart();
    let store = clock.open(&plain()).await;
    for time in [START - 2 * HOUR, START - 4 * HOUR, START + MINUTE] {
        clock.set(time);
        assert!(exists(&store, "0").await, "at {time}");
    }
    for lease in &leases {
        assert_eq!(store.lease_info(lease).await.unwrap().remaining.as_secs(), HOUR - MINUTE);
    }
    clock.set(START + HOUR + 1);
    assert!(!exists(&store, "0").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_keep_alive_on_a_clock_that_is_behind_keeps_the_original_deadline() {
    let clock = Clocked::start();
    let store = clock.open(&plain()).await;
    for _ in 0..250 {
        store.grant(Duration::from_secs(HOUR)).await.unwrap();
    }
    // Its deadline is the last one, so each keep-alive runs before the script has corrected it.
    let lease = put_leased(&store, "a", HOUR + MINUTE).await;
    clock.set(START - 2 * HOUR);
    store.keep_alive(&lease).await.unwrap();
    assert!(exists(&store, "a").await);
    clock.set(START + MINUTE);
    store.keep_alive(&lease).await.unwrap();
    assert!(exists(&store, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_clock_that_stays_back_costs_at_most_one_more_ttl() {
    for step in [10, 50, 70, 110, 600] {
        let clock = Clocked::start();
        let store = clock.open(&plain()).await;
        put_leased(&store, "dead", HOUR).await;
        clock.set(START + 55 * MINUTE);
        put_leased(&store, "waiter", HOUR).await;
        for minute in 55..=121 {
            clock.set(START + minute * MINUTE - step * MINUTE);
            let is_alive = exists(&store, "dead").await;
            assert!(is_alive || minute > 60, "a step of {step} minutes ends the lease at minute {minute}");
        }
        assert!(!exists(&store, "dead").await, "a step of {step} minutes");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_lease_that_the_recovery_delay_has_spared_keeps_both_bounds() {
    for returns in [false, true] {
        let clock = Clocked::start();
        let options = delayed(Duration::from_secs(5 * MINUTE));
        let store = clock.open(&options).await;
        let lease = put_leased(&store, "a", MINUTE).await;
        // A later keep-alive records the time, which is then far older than the restart.
        clock.set(START + 20);
        store.keep_alive(&lease).await.unwrap();
        clock.server.save_and_restart();
        let restart = START + 4 * HOUR;
        clock.set(restart);
        let store = clock.open(&options).await;
        assert!(exists(&store, "a").await);
        clock.set(restart - 2 * HOUR);
        assert!(exists(&store, "a").await);
        clock.set(if returns { restart + MINUTE } else { restart - 2 * HOUR + 6 * MINUTE });
        assert_eq!(exists(&store, "a").await, returns);
    }
}
