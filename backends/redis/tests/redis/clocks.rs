//! Tests leases when the server's clock jumps back, either temporarily or permanently.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::thread;

use super::*;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const START: u64 = 1_800_000_000;

/// A server whose scripts see a clock that only the test moves. All times are in seconds.
struct Clocked {
    server: Server,
    /// A proxy that replaces `TIME` in scripts.
    endpoint: String,
}

impl Clocked {
    fn start() -> Self {
        let server = Server::start(&[]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let target = server.endpoint.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&target) else { continue };
                client.set_nodelay(true).unwrap();
                server.set_nodelay(true).unwrap();
                let mut replies = server.try_clone().unwrap();
                let mut to_client = client.try_clone().unwrap();
                thread::spawn(move || std::io::copy(&mut replies, &mut to_client));
                thread::spawn(move || forward_requests(&client, server));
            }
        });
        let clocked = Self { server, endpoint };
        clocked.set(START);
        clocked
    }

    fn set(&self, time: u64) {
        self.server.run(&format!("MSET seconds {time} microseconds 0"));
    }

    async fn open(&self, options: &Options) -> RedisBackend {
        open(&self.endpoint, options).await.unwrap()
    }
}

/// Makes a script read the time from the keys `seconds` and `microseconds`.
fn with_test_clock(script: &str) -> String {
    script.replace("call('TIME')", "call('MGET', 'seconds', 'microseconds')")
}

fn forward_requests(client: &TcpStream, mut server: TcpStream) {
    let mut parser = redis::Parser::new();
    while let Ok(request) = parser.parse_value(client) {
        let mut words: Vec<Vec<u8>> = redis::from_redis_value(request).unwrap();
        if words[0] == b"SCRIPT" && words[1] == b"LOAD" {
            words[2] = with_test_clock(&String::from_utf8_lossy(&words[2])).into();
        }
        if server.write_all(&redis::Cmd::new().arg(words).get_packed_command()).is_err() {
            return;
        }
    }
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
