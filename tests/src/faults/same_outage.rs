//! Tests that the same outage has the same result on every store.

use std::future::IntoFuture;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{LockInspector, RwLock, Semaphore};
use kvdb_servers::{Proxy, ports};
use kvdb_testsuite::help::{eventually, expect_no_repetition};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::{Failed, Trial};

use crate::harness::command::Running;
use crate::harness::run::test;
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::network;

/// The URI of a store at this port of the loopback device.
pub(crate) fn uri(store: &str, port: u16) -> String {
    (network::servers(store).uri)(port)
}

/// The store's name in messages.
fn named(uri: &str) -> String {
    uri.split('?').next().unwrap_or(uri).replacen("://", " ", 1)
}

/// The tests of these stores, by their names.
#[must_use]
pub fn tests(stores: &[&str]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for store in network::names().filter(|store| stores.contains(store)) {
        tests.push(test(format!("outages: an outage has the same error kind on every store [{store}]"), move || {
            same_kinds(store)
        }));
        tests.push(test(
            format!("outages: a handle opened during an outage grants the store's shortest TTL after it [{store}]"),
            move || short_ttl_after(store),
        ));
        tests.push(test(format!("outages: a wait for a lock survives a long restart [{store}]"), move || {
            wait_survives_restart(store)
        }));
        let name = |of: &str| format!("command: an outage of a {of} is one line, and its end another one [{store}]");
        tests.push(Trial::test(name("write"), move || of_a_write(store)));
        tests.push(Trial::test(name("watch"), move || of_a_watch(store)));
    }
    tests.into_iter().map(|test| test.tagged(&[Tag::Timing])).collect()
}

/// Cuts the connection of a command that retries a write.
fn of_a_write(store: &str) -> Result<(), Failed> {
    let server = network::start(store)?;
    let proxy = Proxy::start(server.member(0)?.port())?;
    let uri = uri(store, proxy.port());
    let named = named(&uri);
    proxy.cut()?;
    let mut put = Running::start(&["--store", &uri, "--timeout", "5m", "put", "a", "1"])?;
    expect(&put.error_line()?, &format!("kvdb: {named} cannot be reached, retrying for 29"))?;
    proxy.heal()?;
    expect(&put.error_line()?, &format!("kvdb: {named} is back after "))?;
    let (status, out, err) = put.end()?;
    if !status.success() || !out.starts_with("created a at revision ") || !only_slow_replies(&err) {
        return Err(format!("put ended with {status}, {out:?} and {err:?}").into());
    }
    Ok(())
}

/// Cuts the connection of a command that watches, twice.
fn of_a_watch(store: &str) -> Result<(), Failed> {
    let server = network::start(store)?;
    let proxy = Proxy::start(server.member(0)?.port())?;
    let near = uri(store, proxy.port());
    let named = named(&near);
    let mut watch = Running::start(&["--store", &near, "watch", "--tree", "--current"])?;
    expect(&watch.line()?, "synced")?;
    for _ in 0..2 {
        proxy.cut()?;
        let noticed = watch.error_line()?;
        expect(&noticed, &format!("kvdb: {named} "))?;
        // A watch names no time at which it gives up. A reason may follow.
        if !noticed.ends_with(", retrying") && !noticed.contains(" cannot be reached, retrying: ") {
            return Err(format!("the watch says {noticed:?}").into());
        }
        proxy.heal()?;
        expect(&watch.error_line()?, &format!("kvdb: {named} is back after "))?;
        let (status, _, err) = Running::start(&["--store", &server.uri(), "put", "a", "1"])?.end()?;
        if !status.success() {
            return Err(format!("put ended with {status} and {err:?}").into());
        }
        // Some stores report progress in between.
        let mut event = watch.line()?;
        while event.starts_with("progress") || event.starts_with("resynced") {
            event = watch.line()?;
        }
        expect(&event, "put\ta\t")?;
    }
    watch.signal("TERM")?;
    let (status, _, err) = watch.end()?;
    if status.success() && only_slow_replies(&err) {
        Ok(())
    } else {
        Err(format!("watch ended with {status} and {err:?}").into())
    }
}

/// Whether these lines only report replies that took over a second, as they do on a busy machine.
fn only_slow_replies(err: &str) -> bool {
    err.lines().zip([" does not reply, ", " is back after "].iter().cycle()).all(|(line, text)| line.contains(text))
}

fn expect(line: &str, beginning: &str) -> Result<(), Failed> {
    if line.starts_with(beginning) { Ok(()) } else { Err(format!("{line:?} does not begin with {beginning:?}").into()) }
}

/// How a call ends, in one word.
async fn kind<T>(call: impl IntoFuture<Output = Result<T>>) -> String {
    match call.await {
        Ok(_) => "Ok".to_owned(),
        Err(error) => match expect_no_repetition(&error) {
            Ok(()) => format!("{:?}", error.kind()),
            Err(repetition) => repetition.to_string(),
        },
    }
}

/// The kinds of six calls that are made at the same time.
async fn kinds(kv: &Handle) -> [String; 6] {
    tokio::join!(
        kind(kv.get("a")),
        kind(kv.list("")),
        kind(kv.put("a", "1")),
        kind(kv.create("b", "1")),
        kind(kv.lock("a")),
        kind(kv.watch_tree("")),
    )
    .into()
}

/// The limits of a TTL are requested when a handle is opened, but here the server cannot reply.
async fn short_ttl_after(store: &str) -> Proof {
    let server = network::start(store)?;
    let proxy = Proxy::start(server.member(0)?.port())?;
    proxy.cut()?;
    let kv = crate::connect(&uri(store, proxy.port())).await?;
    proxy.heal()?;
    // Shorter than the default settings of Consul and ZooKeeper grant; those of the test servers are 1 s.
    let ttl = Duration::from_millis(3500);
    loop {
        let lease = kv.lease(ttl).await?;
        match kv.put("a", "1").lease(&lease).await {
            // On a busy machine the lease may expire before the put.
            Err(error) if *error.kind() == ErrorKind::LeaseNotFound => {}
            put => break drop(put?),
        }
    }
    kv.lock("a").ttl(ttl).await?.release().await?;
    Ok(())
}

async fn same_kinds(store: &str) -> Proof {
    // The timeout is short, so that a silent server is tried several times, but long enough for a refusal.
    let options = || Options::new().timeout(Duration::from_secs(5)).set("dial_timeout", "500ms");
    let nobody = kvdb::connect_with(&uri(store, ports::free(1)?[0]), options()).await?;
    ensure_eq!(kinds(&nobody).await, ["Unavailable"; 6], "nobody listens");

    let server = network::start(store)?;
    let kv = kvdb::connect_with(&server.uri(), Options::new().timeout(Duration::from_secs(5))).await?;
    eventually("the new server takes a write", async || Ok(kv.put("a", "1").await.is_ok())).await?;
    server.member(0)?.pause()?;
    let silent = kvdb::connect_with(&server.uri(), options()).await?;
    ensure_eq!(kinds(&silent).await, ["Timeout"; 6], "the server is silent");

    server.member(0)?.resume()?;
    eventually("it replies again", async || Ok(kv.get("a").await.is_ok())).await?;
    server.member(0)?.pause()?;
    // The calls are sent before it is killed.
    let (killed, done) = tokio::join!(kinds(&kv), async { server.member(0)?.kill() });
    done?;
    ensure_eq!(killed, ["Unavailable"; 6], "the server is killed under the calls");
    Ok(())
}

/// Stops the server for longer than the default TTL, while each kind of lock call waits.
async fn wait_survives_restart(store: &str) -> Proof {
    const OUTAGE: Duration = Duration::from_secs(25);
    const LONG: Duration = Duration::from_secs(200);
    let server = (network::servers(store).setups[0].start)(true)?;
    let holder = kvdb::connect(&server.uri()).await?;
    let kv = kvdb::connect(&server.uri()).await?;
    let held = [holder.lock("job").await?, Semaphore::new(&holder, "permits", 1)?.acquire().await?];
    let waiters = async || {
        let locks = LockInspector::new(&holder).list().await?;
        Ok::<_, Error>(locks.iter().map(|lock| lock.waiters.len()).sum::<usize>())
    };
    let restart = async {
        eventually("all calls wait", async || Ok(waiters().await? == 5)).await?;
        let member = server.member(0)?;
        member.kill()?;
        tokio::time::sleep(OUTAGE).await;
        tokio::task::spawn_blocking(move || member.restart()).await??;
        drop(held);
        Proof::Ok(())
    };
    let uri = server.uri();
    let permits = Semaphore::new(&kv, "permits", 1)?;
    let shared = RwLock::new(&kv, "job");
    let pass = async |_| Ok::<_, Error>(());
    let (restarted, brief, lock, permit, read, blocked) = tokio::join!(
        restart,
        kv.lock("job").wait(OUTAGE - Duration::from_secs(3)).run(pass),
        kv.lock("job").run(pass),
        permits.acquire().run(pass),
        shared.read().run(pass),
        tokio::task::spawn_blocking(move || kvdb::blocking::connect(&uri)?.lock("job", LONG)?.release()),
    );
    restarted?;
    ensure!(brief.as_ref().is_err_and(Error::is_transient), "a wait that ends during the outage returns {brief:?}");
    [lock, permit, read, blocked?].into_iter().collect::<Result<()>>()?;
    eventually("no waiter is left", async || Ok(waiters().await? == 0)).await
}
