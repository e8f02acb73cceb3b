//! Tests a lock, a watch and a queue on every store, and that a handle reconnects to its server.

use std::time::Duration;

use kvdb::StoreUri;
use kvdb::prelude::*;
use kvdb::recipes::Queue;
use kvdb_testsuite::help::{eventually, expect_error, next_change, soon};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;

use crate::relay::Relay;
use crate::test;

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("a lock, a watch and a queue work [mem]", coordinates("mem:".to_owned())),
        test("a lock, a watch and a queue work [redb]", async {
            let directory = tempfile::tempdir().unwrap();
            coordinates(format!("redb:{}", directory.path().join("a.redb").display())).await
        }),
    ];
    for uri in std::env::var("KVDB_TEST_SERVERS").unwrap_or_default().split_whitespace() {
        let store = StoreUri::parse(uri).unwrap().conventions().factory.name;
        tests.push(test(&format!("a lock, a watch and a queue work [{store}]"), coordinates(uri.to_owned())));
        tests.push(test(&format!("a handle reconnects [{store}]"), reconnects(uri.to_owned())));
        if store == "postgres" && cfg!(windows) {
            tests.push(test("the password file of psql is found [postgres]", finds_pgpass(uri.to_owned())));
        }
        if store == "postgres" && std::env::var_os("KVDB_TEST_NAMELESS_USER").is_some() {
            tests.push(test("a user without a name is asked for one [postgres]", asks_for_a_username(uri.to_owned())));
        }
    }
    tests
}

/// Opens a handle in a new domain.
async fn connect(uri: &str) -> Result<Handle> {
    let uri = StoreUri::parse(uri)?.set("domain", &format!("test-{:016x}", rand::random::<u64>()));
    kvdb::connect_with(&uri.reveal(), Options::new().timeout(Duration::from_secs(60))).await
}

async fn coordinates(uri: String) -> Proof {
    let kv = connect(&uri).await?;
    let mut changes = kv.watch_key("version").await?;
    let lock = kv.lock("deploy").await?;
    expect_error(kv.try_lock("deploy").await, "LockTimeout", |kind| matches!(kind, ErrorKind::LockTimeout { .. }))?;
    let fence = lock.fence();
    kv.put("version", "1").fenced_by(&fence).await?;
    lock.release().await?;
    expect_error(kv.put("version", "2").fenced_by(&fence).await, "LockLost", |kind| *kind == ErrorKind::LockLost)?;
    ensure_eq!(next_change(&mut changes).await?.pair().and_then(KvPair::text), Some("1"));

    let queue = Queue::new(&kv, "mail");
    queue.put("hello").await?;
    let job = soon("the job", queue.next()).await??;
    ensure_eq!(job.value, "hello");
    job.finish().await?;
    ensure_eq!(queue.stats().await?.waiting, 0);
    Ok(kv.close().await?)
}

async fn reconnects(uri: String) -> Proof {
    let endpoints = StoreUri::parse(&uri)?.endpoints();
    let server = &endpoints[0];
    let relay = Relay::start(server.parse().unwrap()).await.unwrap();
    let kv = connect(&uri.replace(server, &relay.address.to_string())).await?;
    let mut changes = kv.watch_key("version").await?;
    ensure!(relay.cut().await > 0, "the handle bypassed the relay");
    eventually("a write succeeds again", async || Ok(kv.put("version", "1").await.is_ok())).await?;
    ensure_eq!(next_change(&mut changes).await?.pair().and_then(KvPair::text), Some("1"));
    kv.lock("deploy").await?.release().await?;
    Ok(kv.close().await?)
}

async fn asks_for_a_username(uri: String) -> Proof {
    let anonymous = StoreUri::parse(&uri)?.without("username").reveal();
    let read = async { connect(&anonymous).await?.get("a").await };
    let error = expect_error(read.await, "InvalidConfig", |kind| *kind == ErrorKind::InvalidConfig)?;
    ensure!(error.message().contains("`username`"), "{error}");
    Ok(())
}

async fn finds_pgpass(uri: String) -> Proof {
    let app_data = tempfile::tempdir().unwrap();
    let file = app_data.path().join("postgresql").join("pgpass.conf");
    std::fs::create_dir(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "*:*:*:*:secret\r\n").unwrap();
    let environment = ["APPDATA", "HOME"].map(|name| (name, app_data.path().to_str().unwrap())).into_iter().collect();
    let uri = StoreUri::parse(&uri)?;
    let options = (uri.conventions().environment)(&uri.endpoints(), Options::new(), &environment)?;
    ensure_eq!(options.get("passfile"), file.to_str());
    Ok(())
}
