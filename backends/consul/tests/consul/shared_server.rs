//! Tests kvdb on a server that has default limits and is shared with another program: connection limits, tokens with
//! few permissions, and the other program's locks.

use super::*;
use futures_util::future::join_all;
use kvdb_core::{Handle, KvdbExt, Retry, Secret};

/// A server behind a proxy, and a neighbour that holds the lock `app/theirs` on it.
pub(super) struct Stock {
    pub(super) server: Consul,
    member: std::sync::Arc<kvdb_servers::Member>,
    session: String,
}

impl Stock {
    pub(super) fn start(setup: ConsulSetup) -> Self {
        let server = Consul::start(setup.client_proxy()).unwrap();
        let (_, made) = server.http("PUT", "/v1/session/create", b"{}").unwrap();
        let made: serde_json::Value = serde_json::from_slice(&made).unwrap();
        let session = made["ID"].as_str().unwrap().to_owned();
        server.http("PUT", &format!("/v1/kv/app/theirs?acquire={session}"), b"v").unwrap();
        Self { member: server.member(0).unwrap(), server, session }
    }

    pub(super) fn proxy(&self) -> &Proxy {
        self.member.client_proxy().unwrap()
    }

    /// The neighbour can connect, and has its lock and its value.
    pub(super) fn assert_neighbour_is_served(&self) {
        let (_, found) = self.server.http("GET", "/v1/kv/app/theirs", b"").unwrap();
        let found: serde_json::Value = serde_json::from_slice(&found).unwrap();
        assert_eq!((found[0]["Session"].as_str(), found[0]["Value"].as_str()), (Some(&*self.session), Some("dg==")));
    }

    pub(super) async fn connect(&self, options: &str) -> Handle {
        kvdb::connect(&format!("consul://127.0.0.1:{}/app?{options}", self.proxy().port())).await.unwrap()
    }

    async fn open_with(&self, rules: &str) -> ConsulBackend {
        let acl_token = Some(Secret::new(self.server.token_with(rules).unwrap()));
        open_at(&self.server.endpoints(), &with!(ConsulConfig::default(), acl_token = acl_token)).await
    }
}

const KEYS: &str = r#"key_prefix "app/" { policy = "write" }"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_put_without_rights_on_sessions_keeps_the_lock_of_another_program() {
    let stock = Stock::start(ConsulSetup::default().acl());
    written(&stock.open_with(KEYS).await, vec![], put(&"app/theirs".into(), "v")).await;
    stock.assert_neighbour_is_served();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_put_with_a_ttl_does_not_take_the_lock_of_another_program() {
    let stock = Stock::start(ConsulSetup::default());
    let kv = stock.connect("timeout=20s").await;
    assert_eq!(*kv.put("theirs", "x").ttl(SOON).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    stock.assert_neighbour_is_served();
    // The handle remembers the holder, which then leaves.
    kv.get("theirs").await.unwrap();
    stock.server.http("PUT", &format!("/v1/kv/app/theirs?release={}", stock.session), b"v").unwrap();
    kv.put("theirs", "x").ttl(SOON).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn opening_and_locking_log_no_error_in_the_agent() {
    for setup in [ConsulSetup::default(), ConsulSetup::default().acl()] {
        let stock = Stock::start(setup);
        let token = stock.server.token().map(|_| stock.server.token_for_prefix("app/").unwrap());
        let log_after = async |mark: &str| {
            // The refusal of this method is logged.
            stock.server.http("POST", &format!("/v1/kv/{mark}"), b"").unwrap();
            let log = || stock.member.process().unwrap().log_tail();
            until("the log has the mark", async || log().contains(mark)).await;
            log()
        };
        let options = token.map_or("timeout=20s".into(), |token| format!("acl_token={token}"));
        // The cluster's first session finds its node missing.
        stock.connect(&options).await.lease(SOON).await.unwrap();
        log_after("first-mark").await;
        let kv = stock.connect(&options).await;
        kv.lock("job").await.unwrap().release().await.unwrap();
        let log = log_after("last-mark").await;
        assert_eq!(log.split_once("first-mark").unwrap().1.matches("[ERROR] agent.http").count(), 1, "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_token_that_only_reads_can_read_and_check_absent_keys_together() {
    let stock = Stock::start(ConsulSetup::default().acl());
    let store = stock.open_with(r#"key_prefix "app/" { policy = "read" }"#).await;
    let (here, none) = (Key::from("app/theirs"), Key::from("app/none"));
    let found = store.get_together(&[none.clone(), here.clone()]).await.unwrap().unwrap();
    assert_eq!(found[0].entry, None);
    let modified = found[1].entry.as_ref().unwrap().modified;
    for (guard, holds) in [
        (Guard::Unchanged(here.clone(), modified), true),
        (Guard::Unchanged(here.clone(), modified.next()), false),
        (Guard::Present(here.clone()), true),
        (Guard::Absent(here), false),
        (Guard::Absent("app/their".into()), true),
        (Guard::Present("app/their".into()), false),
    ] {
        let outcome = commit(&store, vec![Guard::Absent(none.clone()), guard.clone()], vec![]).await;
        assert_eq!(matches!(outcome, Outcome::Committed { .. }), holds, "{guard:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn check_and_prepare_work_with_rights_on_part_of_a_domain() {
    let stock = Stock::start(ConsulSetup::default().acl());
    let token = stock.server.token_for_prefix("app/part/").unwrap();
    let kv = stock.connect(&format!("acl_token={token}&connect_wait=20s")).await;
    kv.check().await.unwrap();
    let tx = kv.tx();
    tx.put("part/k", "v").unwrap();
    tx.prepare().await.unwrap();
    tx.commit().await.unwrap();
}

#[tokio::test]
#[ignore = "needs: consul; run: soak-timing"]
async fn calls_in_the_queue_are_not_ambiguous() {
    let stock = Stock::start(ConsulSetup::default());
    let kv = stock.connect("timeout=2s").await;
    stock.proxy().stall();
    // All calls begin at one instant. One that began much later would get a connection when the first ones time out.
    tokio::time::pause();
    let errors = join_all((0..100).map(async |at| kv.put(&format!("k{at}"), "v").await.unwrap_err())).await;
    let safe = errors.iter().filter(|error| error.retry() == Retry::Safe).count();
    assert_eq!(safe, 100 - 12, "only the first calls have a connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keep_alive_does_not_wait_for_calls() {
    let (sender, unanswered) = std::sync::mpsc::channel();
    let address = mock(move |request| {
        if request.contains("/v1/kv/") {
            let _ = sender.send(());
            return None;
        }
        Some(("", r#"[{"ID": "", "TTL": "20s"}]"#))
    });
    let store = open_at(&[address], &ConsulConfig::default()).await;
    let (key, lease) = (Key::from("k"), LeaseId::Text("0".repeat(36).into()));
    // Stale gets share no request, so they occupy all connections.
    let stale = with!(Read::default(), consistency = kvdb_core::Consistency::Stale);
    let mut calls: Vec<_> = (0..40).map(|_| store.get(&key, &stale)).collect();
    for call in &mut calls {
        assert!(futures_util::poll!(call).is_pending());
    }
    (0..12).for_each(|_| unanswered.recv_timeout(SOON).unwrap());
    assert_eq!(tokio::time::timeout(SOON, store.keep_alive(&lease)).await.unwrap().unwrap(), Duration::from_secs(20));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn an_agent_at_its_limit_is_reported_with_the_setting() {
    let own = Consul::start(ConsulSetup::default()).unwrap();
    let port = own.member(0).unwrap().port();
    let _taken: Vec<_> = (0..210).map(|_| std::net::TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
    let store = open_at(&own.endpoints(), &ConsulConfig::default()).await;
    let error = store.get(&"k".into(), &Read::default()).await.unwrap_err();
    assert!(error.to_string().contains("http_max_conns_per_client"), "{error}");
}

/// The agent counts the connection of a blocking query until that ends, also if the client has closed it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn dropped_watches_do_not_use_up_the_connections_of_the_host() {
    let stock = Stock::start(ConsulSetup::default());
    let config = with!(ConsulConfig::default(), watch_wait = Duration::from_secs(600));
    let store = open_at(&stock.server.endpoints(), &config).await;
    for _ in 0..250 {
        let mut feed = watch(&store, KeyRange::single("app/theirs".into()), None).await;
        tokio::time::timeout(Duration::from_millis(4), feed.changes.next()).await.unwrap_err();
    }
    stock.assert_neighbour_is_served();
    assert!(stock.proxy().connections() <= 32, "{}", stock.proxy().connections());
}

/// Watches 60 keys with a token for only those, while they are created, changed and deleted beside large values.
async fn many_watches(stock: &Stock) {
    let keys: Vec<String> = (0..60).map(|at| format!("app/w/{}/k{at}", at % 7)).collect();
    let rules: Vec<_> = keys.iter().map(|key| format!(r#"key_prefix "{key}" {{ policy = "read" }}"#)).collect();
    let store = stock.open_with(&rules.join("\n")).await;
    let (sender, mut delivered) = tokio::sync::mpsc::unbounded_channel();
    for key in &keys {
        let (mut feed, sender) = (watch(&store, KeyRange::single(key.as_str().into()), None).await, sender.clone());
        tokio::spawn(async move {
            while let Some(Ok(Changes::Batch { changes, .. })) = feed.changes.next().await {
                let _ = sender.send(match &changes[0] {
                    Change::Put { entry, .. } => format!("+{}", entry.key),
                    Change::Delete { key, .. } => format!("-{key}"),
                });
            }
        });
    }
    let mut expect = async |sign: char, keys: &[String]| {
        let mut open: std::collections::BTreeSet<_> = keys.iter().map(|key| format!("{sign}{key}")).collect();
        while !open.is_empty() {
            let change = tokio::time::timeout(SOON, delivered.recv()).await.unwrap().unwrap();
            assert!(open.remove(&change), "{change}");
        }
    };
    let write = |key: &str, value: &[u8]| drop(stock.server.http("PUT", &format!("/v1/kv/{key}"), value).unwrap());
    write(&format!("{}/large", keys[59]), &vec![b'x'; 500_000]);
    keys.iter().for_each(|key| write(key, b"1"));
    expect('+', &keys).await;
    write(&keys[59], b"2");
    expect('+', &keys[59..]).await;
    assert!(stock.proxy().open() <= 32, "{}", stock.proxy().open());
    stock.server.http("DELETE", "/v1/kv/app/w?recurse", b"").unwrap();
    expect('-', &keys).await;
    assert!(stock.proxy().bytes_down() < 600_000, "the large value was read");
    stock.assert_neighbour_is_served();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn watches_share_queries_with_a_narrow_token_and_read_no_other_value() {
    many_watches(&Stock::start(ConsulSetup::default().acl())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn many_watches_work_with_a_token_that_may_not_list() {
    let strict = serde_json::json!({"acl_enable_key_list_policy": true});
    many_watches(&Stock::start(ConsulSetup::default().acl().config(strict))).await;
}

/// Starts an agent that replies to a request with these headers and this body, or never. Returns its address.
pub(super) fn mock(reply: impl Fn(&str) -> Option<(&'static str, &'static str)> + Send + 'static) -> String {
    use std::io::{BufRead, BufReader, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut unanswered = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            match reply(&lines.take_while(|line| !line.is_empty()).collect::<String>()) {
                Some((headers, body)) => {
                    drop(write!(
                        stream,
                        "HTTP/1.1 200 OK\r\nX-Consul-Index: 5\r\n{headers}Connection: close\r\n\r\n{body}"
                    ));
                }
                None => unanswered.push(stream),
            }
        }
    });
    address
}
