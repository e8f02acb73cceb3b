//! Tests the CLI on Redis: URL forms, the recovery delay and large revisions.

use kvdb_servers::{Redis, RedisSetup};

use crate::command::{Kvdb, binary};

fn address(server: &Redis) -> String {
    format!("127.0.0.1:{}", server.member(0).unwrap().port())
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn every_form_of_a_url_logs_in_and_is_passed_on() {
    let server = Redis::start(RedisSetup::default().auth().unix_socket()).unwrap();
    let kvdb = Kvdb::new();
    let host = address(&server);
    let password = Redis::PASSWORD;
    kvdb.ok(&["--store", &format!("redis://:{password}@{host}/2?recovery_delay=0s"), "put", "k", "v"]);
    let socket = format!("unix://:{password}@{}?db=2", server.redis_socket(0).display());
    for (uri, variable) in [
        (socket, "UNUSED"),
        (format!("redis://default@{host}/2"), "KVDB_PASSWORD"),
        (format!("valkey://{host}?db=2"), "KVDB_PASSWORD"),
        (format!("redis://{host}/2"), "REDISCLI_AUTH"),
    ] {
        let uri = format!("{uri}{}recovery_delay=0s", if uri.contains('?') { '&' } else { '?' });
        let mut command = kvdb.command(&["temp", "t", "--", binary().to_str().unwrap(), "get", "k"]);
        let ran = command.env("KVDB_URL", &uri).env(variable, password).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&ran.stdout).trim(), "v", "{uri}: {ran:?}");
    }
    for user in ["canary", ":canary", "me:canary"] {
        let ran = kvdb.run(&["--store", &format!("redis://{user}@{host}"), "get", "k"]);
        assert!(ran.code != 0 && !ran.err.contains("canary"), "{ran:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_command_that_waits_for_the_recovery_delay_says_so_once() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let kvdb = Kvdb::new();
    let store = format!("redis://{}?recovery_delay=10m", address(&server));
    let error = kvdb.fails(5, &["--store", &store, "lock", "job", "--wait", "0s", "--timeout", "1m", "--", "true"]);
    assert!(error.lines().count() == 1 && error.contains("s more") && error.contains("recovery_delay"), "{error}");
    kvdb.ok(&["--store", &store, "queue", "put", "mail", "hello"]);
    for command in [&["lock", "job"][..], &["elect", "job"], &["queue", "work", "mail"], &["queue", "work", "empty"]] {
        let mut child = kvdb.command(&[&["--store", &store], command, &["--", "true"]].concat()).spawn().unwrap();
        let mut lines =
            std::io::BufRead::lines(std::io::BufReader::new(child.stderr.take().unwrap())).map(Result::unwrap);
        let is_note = |line: &String| line.starts_with("kvdb: waiting: ") && line.contains("s more");
        assert!(lines.by_ref().any(|line| is_note(&line)), "{command:?}");
        // A worker asks again several times in this pause.
        std::thread::sleep(std::time::Duration::from_millis(300));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(lines.filter(is_note).count(), 0, "{command:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_command_that_waits_for_no_holder_still_waits_out_the_recovery_delay() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let kvdb = Kvdb::new();
    let store = |database| format!("redis://{}/{database}?recovery_delay=8s", address(&server));
    kvdb.ok(&["put", "a", "1"]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let ran = kvdb.run(&["mirror", "redb:kvdb.redb", &store(1), "--once", "--wait", "0s"]);
            assert!(ran.code == 0 && ran.out.contains("wrote 1"), "{ran:?}");
        });
        let report =
            ["--store", &store(0), "lock", "report", "--wait", "0s", "--conflict-exit-code", "0", "--", "echo", "ran"];
        let ran = kvdb.run(&report);
        assert!(ran.code == 0 && ran.out == "ran\n", "{ran:?}");
    });
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_grace_of_a_job_fits_into_the_recovery_delay() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let store = format!("redis://{}", address(&server));
    let work =
        ["--store", &store, "queue", "work", "mail", "--ttl", "10m", "--grace", "1m", "--until-empty", "--", "true"];
    let ran = Kvdb::new().run(&work);
    assert!(ran.code == 0 && ran.err.contains("a job for 16s after a keep-alive, so the grace is 6s"), "{ran:?}");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn keys_are_mirrored_both_ways_and_listed_with_their_revisions() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let kvdb = Kvdb::new();
    let store = format!("redis://{}?recovery_delay=0s", address(&server));
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["mirror", "redb:kvdb.redb", &store, "--once"]);
    let revision = kvdb.run(&["--store", &store, "put", "a", "2", "--json"]).json()["modified_revision"].to_string();
    let table = kvdb.ok(&["--store", &store, "ls", "--long"]);
    let rows: Vec<_> = table.lines().collect();
    assert!(rows[1].starts_with(&revision) && rows[0].find("KEY") == rows[1].rfind('a'), "{revision}: {table}");
    assert!(kvdb.ok(&["--store", &store, "history", "a"]).ends_with(&format!("put\ta\t{revision}\t2\n")));
    assert!(kvdb.ok(&["--store", &store, "status", "--within", "30s"]).starts_with("healthy"));
    kvdb.ok(&["mirror", &store, "redb:copy.redb", "--once"]);
    assert_eq!(kvdb.ok(&["--store", "redb:copy.redb", "get", "a"]).trim(), "2");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn an_unanswered_tls_handshake_is_named_and_is_no_ambiguous_write() {
    // Like a Redis without TLS, which waits for the end of the line.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let store = format!("rediss://{}?insecure_skip_verify=true", silent.local_addr().unwrap());
    let error = Kvdb::new().run(&["--store", &store, "--json", "put", "k", "v"]).err;
    let last = error.lines().last().unwrap();
    assert!(last.contains("TLS") && last.contains(r#""retry":"safe""#), "{error}");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_connection_string_of_another_client_gets_a_hint() {
    for (uri, hint) in [
        ("sentinel://s1.invalid:26379;sentinel://s2.invalid:26379", "redis+sentinel://HOSTS/NAME"),
        ("redis-sentinel://:canary@s1.invalid:26379/0#main", "redis+sentinel://HOSTS/NAME"),
        ("rediss://:canary@h1.invalid:6380/#insecure", "insecure_skip_verify"),
        ("rediss://:canary@h1.invalid:6380#insecure", "insecure_skip_verify"),
        ("http://e1.invalid:2379,http://e2.invalid:2379", "etcd://e1.invalid:2379,e2.invalid:2379"),
        ("https://e1.invalid:2379, https://e2.invalid:2379", "etcd+https://e1.invalid:2379,e2.invalid:2379"),
        ("https://me:canary@e1.invalid:2379,https://me:canary@e2.invalid:2379", "etcd+https://"),
        ("etcd://http://e1.invalid:2379", "one scheme"),
        ("etcd3://e1.invalid:2379", "etcd://"),
        ("redis://h1.invalid:6379,redis://h2.invalid:6379", "redis://h1.invalid:6379,h2.invalid:6379"),
        ("redis://:canary@h1.invalid:6379/0,redis://:canary@h2.invalid:6379/0", "one scheme"),
        ("redis://h1.invalid:6379/0,redis://h2.invalid:6379/0", "one scheme"),
        ("zk://z1.invalid:2181;z2.invalid:2181", "zk://z1.invalid:2181,z2.invalid:2181"),
        ("postgresql+asyncpg://app:canary@h1.invalid/shop", "`+asyncpg`"),
        ("jdbc:postgresql://h1.invalid/shop?password=canary", "remove `jdbc:`"),
        ("host=h1.invalid password=canary dbname=shop", "postgres://USER"),
        ("h1.invalid:6380,password=canary,ssl=True", "rediss://"),
        ("redis://${HOST}:${PORT}", "variable"),
    ] {
        let error = Kvdb::new().fails(2, &["--store", uri, "get", "k"]);
        assert!(error.contains(hint) && !error.contains("canary"), "{uri}: {error}");
    }
}
