//! Tests the contract's rules that need the `kvdb` facade crate, such as linked backends, URI options and secret
//! redaction.

use kvdb::prelude::*;
use kvdb::{Bytes, Error, ErrorKind, Options, Secret};
use kvdb_testsuite::help::expect_error;
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};
use libtest_mimic::Trial;

use crate::harness::run::test;
use crate::stores::UNITS;

/// Returns the tests.
#[must_use]
pub fn tests() -> Vec<Trial> {
    vec![
        test("1.7 the limit of a value is raised by an option [mem]", || raised_limit("mem")),
        test("1.7 the limit of a value is raised by an option [redb]", || raised_limit("redb")),
        test("10.6 no secret shows, whichever way it came in", secrets),
        test("10.6 an error does not repeat its causes, and has the reason itself", causes),
        test("10.8 the instance is the handle that was set last", instance),
        test("registry: with every cargo feature every backend is linked, under all its names", linked),
        test("10.8 version returns the API and the server's version", version),
    ]
}

async fn linked() -> Proof {
    // Other tests have registered stores of their own, which do not count here.
    let ours: Vec<_> = UNITS.iter().map(|unit| unit.factory.name).collect();
    let linked: Vec<_> = kvdb::backends().iter().map(|factory| factory.name).collect();
    ensure!(ours.iter().all(|name| linked.contains(name)), "linked are {linked:?}");
    let packages = kvdb::backends().iter().map(|factory| factory.package).collect::<std::collections::BTreeSet<_>>();
    ensure!(packages.len() >= ours.len(), "some are linked twice: {packages:?}");
    for alias in UNITS.iter().flat_map(|unit| unit.factory.aliases.iter().copied().chain(unit.go_name)) {
        let found = kvdb::backends().iter().filter(|factory| factory.aliases.contains(&alias)).count();
        ensure_eq!(found, 1, "{alias}");
    }
    Ok(())
}

async fn raised_limit(store: &'static str) -> Proof {
    const RAISED: usize = 20 << 20;
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("kvdb.redb");
    let endpoints = if store == "redb" { vec![path.to_string_lossy().into_owned()] } else { Vec::new() };
    let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    let kv = kvdb::new(store, "app", &endpoints, Options::new().set("max_value_bytes", RAISED)).await?;
    ensure_eq!(kv.limits().value_bytes, RAISED);
    let value = Bytes::from(vec![b'x'; RAISED]);
    kv.put("k", value.clone()).await?;
    ensure!(kv.get("k").await?.is_some_and(|pair| pair.value == value), "the value came back other than written");
    let refused = kv.put("k", vec![b'x'; RAISED + 1]).await;
    expect_error(refused, "TooLarge", |kind| *kind == ErrorKind::TooLarge { limit: RAISED })?;
    kv.close().await?;
    Ok(())
}

async fn secrets() -> Proof {
    const CANARY: &str = "canary-of-the-facade";
    let texts = |error: &Error| {
        let source = std::error::Error::source(error).map(|source| format!("{source} {source:?}"));
        format!("{error} {error:?} {source:?}")
    };
    let mut shown = Vec::new();
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("kvdb.redb").to_string_lossy().into_owned();
    let options = || Options::new().username("me").password(&Secret::new(CANARY)).set("acl_token", CANARY);
    for (store, endpoint) in [("mem", ""), ("redb", path.as_str()), ("no-such-store", "")] {
        shown.push(format!("{:?}", options()));
        for options in [options(), Options::new().set("Password", CANARY), Options::new().set("ACLToken", CANARY)] {
            match kvdb::new(store, "app", &[endpoint], options.clone()).await {
                Ok(kv) => shown.push(format!("{kv:?}")),
                Err(error) => shown.push(texts(&error)),
            }
            if let Err(error) = kvdb::version(store, endpoint, options).await {
                shown.push(texts(&error));
            }
        }
    }
    for uri in [
        format!("mem:?password={CANARY}"),
        format!("redb:{path}?acl_token={CANARY}"),
        format!("etcd://me:{CANARY}@127.0.0.1:2379/app"),
        format!("nothing://me:{CANARY}@127.0.0.1?password={CANARY}"),
        format!("redb:{path}?password={CANARY}&password=other"),
        format!("mem:?passwrod={CANARY}"),
    ] {
        match kvdb::connect(&uri).await {
            Ok(kv) => shown.push(format!("{kv:?}")),
            Err(error) => shown.push(texts(&error)),
        }
    }
    match shown.iter().find(|text| text.contains(CANARY)) {
        Some(text) => Err(Failure::new(format_args!("a secret shows: {text}"))),
        None => Ok(()),
    }
}

async fn causes() -> Proof {
    const MISSING: &str = "No such file";
    let directory = tempfile::tempdir()?;
    let file = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    std::fs::write(file("junk"), "junk")?;
    let (absent, junk) = (file("absent"), file("junk"));
    let mut cases = vec![
        (format!("redb:{absent}/a.redb"), "create it first"),
        (format!("redb:{junk}"), "away to start with an empty store"),
        ("mem:?timeout=soon".to_owned(), "500ms"),
    ];
    for servers in UNITS.iter().filter_map(|unit| unit.servers()) {
        let with_password = (servers.uri)(1);
        let separator = if with_password.contains('?') { '&' } else { '?' };
        cases.push((format!("{with_password}{separator}password_file={absent}"), MISSING));
        cases.push((format!("{}{absent}", servers.uri_with_ca), MISSING));
        cases.push((format!("{}{junk}", servers.uri_with_ca), "has no certificate"));
    }
    for (uri, reason) in cases {
        // The check for repetitions is part of this.
        let error = expect_error(kvdb::connect(&uri).await, "an error", |_| true)?;
        ensure!(error.to_string().contains(reason), "{uri}: {error}");
    }
    let kv = kvdb::connect("mem:").await?;
    let log = Options::new().set("log_path", format!("{absent}/log"));
    let error = expect_error(kv.add_wrapper("log", &log), "an error", |_| true)?;
    ensure!(error.to_string().contains(MISSING), "{error}");
    expect_error(kvdb::recipes::deserialize(b"{"), "an error", |_| true)?;
    Ok(())
}

async fn instance() -> Proof {
    ensure!(kvdb::instance().is_none(), "an instance that nobody set");
    let first = kvdb::new("mem", "app", &[], Options::new()).await?;
    kvdb::set_instance(first.clone());
    first.put("k", "1").await?;
    let shared = kvdb::instance().ok_or_else(|| Failure::new("no instance after set_instance"))?;
    ensure_eq!(shared.get("k").await?.map(|pair| pair.value), Some("1".into()), "the instance is another store");
    let second = kvdb::new("mem", "app", &[], Options::new()).await?;
    kvdb::set_instance(second.clone());
    let shared = kvdb::instance().ok_or_else(|| Failure::new("no instance"))?;
    ensure_eq!(shared.get("k").await?, None, "the instance is still the first handle");
    ensure!(first.get("k").await?.is_some(), "setting an instance closed the one before");
    Ok(())
}

async fn version() -> Proof {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("kvdb.redb").to_string_lossy().into_owned();
    let kv = kvdb::new("redb", "app", &[&path], Options::new()).await?;
    kv.put("k", "1").await?;
    kv.close().await?;
    for (name, url, api) in
        [("mem", "", "memv1"), ("memory", "", "memv1"), ("redb", path.as_str(), "boltv1"), ("boltv1", &path, "boltv1")]
    {
        let version = kvdb::version(name, url, Options::new()).await?;
        ensure_eq!(version.api, api, "the API of {name}");
        ensure!(version.server.contains(|c: char| c.is_ascii_digit()), "{name} has the version {:?}", version.server);
    }
    let unknown = kvdb::version("no-such-store", "", Options::new()).await;
    expect_error(unknown, "UnknownBackend", |kind| *kind == ErrorKind::UnknownBackend)?;
    let kv = kvdb::new("redb", "app", &[&path], Options::new()).await?;
    ensure!(kv.get("k").await?.is_some(), "asking for the version changed the store");
    kv.close().await?;
    Ok(())
}
