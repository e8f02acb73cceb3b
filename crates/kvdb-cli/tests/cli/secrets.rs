//! Tests that a password goes only where the user meant it to go.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use crate::command::{Kvdb, finish, until};

#[test]
fn a_uri_without_its_option_is_neither_shown_nor_used_as_a_name() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let lines = [
        "snapshot URI",
        "export URI",
        "export URI --dir",
        "import URI",
        "restore URI",
        "backup URI",
        "get URI",
        "ls URI",
        "put URI a",
        "put a --file URI",
        "cp a URI",
        "lock URI -- true",
        "queue stats URI",
        "snapshot --prefix URI",
        "--domain URI ls",
        "--log=URI ls",
        "--json get URI",
    ];
    for uri in [
        "postgres://app:hunter2@127.0.0.1:1/db",
        "redis://:hunter2/@127.0.0.1:1",
        "etcd://127.0.0.1:1?password=hunter2",
    ] {
        for line in lines {
            let ran = kvdb.run(&Vec::from_iter(line.split(' ').map(|word| word.replace("URI", uri))));
            let is_safe = ran.out.is_empty() && ran.err.contains("--store") && !ran.err.contains("hunter2");
            assert!(ran.code == 2 && is_safe, "{line} with {uri}: {ran:?}");
        }
    }
    kvdb.fails(2, &["backup", "redb:copy.redb"]);
    assert_eq!(fs::read_dir(kvdb.path("")).unwrap().count(), 1);
}

#[test]
fn values_keys_and_files_can_still_look_like_uris() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "database", "postgres://app:hunter2@h1/db"]);
    for key in ["redis://h1:6379", "redis:user:me@example.com", r"redis\x3a//me@h1"] {
        kvdb.ok(&["put", key, "1"]);
    }
    assert!(kvdb.ok(&["ls"]).contains("redis://me@h1\t"));
    for file in ["./redb:copy.redb", "etcd:10:30.json"] {
        kvdb.ok(&["snapshot", file]);
    }
}

/// A server that records the first request of each connection, and answers it with an error.
struct Recorder {
    address: String,
    received: Arc<Mutex<Vec<u8>>>,
}

impl Recorder {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let recorder = Self { address: listener.local_addr().unwrap().to_string(), received: Arc::default() };
        let received = Arc::clone(&recorder.received);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 4096];
                let bytes = stream.read(&mut request).unwrap_or_default();
                received.lock().unwrap().extend(request.iter().take(bytes));
                let _ = stream.write_all(b"-WRONGPASS invalid username-password pair\r\n");
            }
        });
        recorder
    }

    fn has_got(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.received.lock().unwrap()).contains(text)
    }
}

/// Runs a command with a secret in its environment, until it has sent `text` to the server.
fn run_until_sent(variable: &str, arguments: &[&str], server: &Recorder, text: &str) {
    let kvdb = Kvdb::new();
    let mut child = kvdb.command(arguments).args(["--timeout", "60s"]).env(variable, "hunter2").spawn().unwrap();
    until("the server has got a request", || server.has_got(text).then_some(()));
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_password_of_one_store_is_not_sent_to_the_other() {
    for command in [&["diff"][..], &["mirror", "--once"]] {
        let other = Recorder::start();
        let own = Recorder::start();
        // The first store is asked first, and a login would be its first request.
        let stores = [format!("redis://{}", other.address), format!("redis://app@{}", own.address)];
        run_until_sent("KVDB_PASSWORD", &[command, &stores.each_ref().map(String::as_str)].concat(), &other, "\r\n");
        assert!(!other.has_got("hunter2"), "{command:?}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_secret_goes_to_two_servers_only_if_both_uris_ask_for_it() {
    for (scheme, variable) in [("redis", "KVDB_PASSWORD"), ("redis", "REDISCLI_AUTH"), ("consul", "CONSUL_HTTP_TOKEN")]
    {
        let first = Recorder::start();
        let second = Recorder::start();
        let uri = |server: &Recorder, query: &str| format!("{scheme}://{}{query}", server.address);
        let kvdb = Kvdb::new();
        let ran = finish(
            kvdb.command(&["diff", &uri(&first, ""), &uri(&second, "")]).env(variable, "hunter2").spawn().unwrap(),
        );
        assert!(ran.code == 2 && ran.err.contains("read_env=true") && !first.has_got("hunter2"), "{ran:?}");
        run_until_sent(variable, &["diff", &uri(&second, "?domain=a"), &uri(&second, "?domain=b")], &second, "hunter2");
        let asking = "?read_env=true";
        run_until_sent(variable, &["diff", &uri(&first, asking), &uri(&second, asking)], &first, "hunter2");
    }
}
