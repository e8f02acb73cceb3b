//! Tests `kvdb watch` and `kvdb history`.

use rustix::process::Signal;
use serde_json::json;

use crate::command::{Kvdb, until};

#[test]
fn an_interrupt_ends_a_watch_cleanly() {
    for signal in [Signal::INT, Signal::TERM] {
        let kvdb = Kvdb::new();
        kvdb.ok(&["put", "a", "1"]);
        let mut watch = kvdb.start(&["watch", "a", "--current"]);
        assert_eq!([watch.line(), watch.line()], ["put\ta\t2\t1", "synced\t\t2"]);
        watch.signal(signal);
        let ran = watch.end();
        assert_eq!((ran.code, ran.out.as_str(), ran.err.as_str()), (0, "", ""));
        assert_eq!(kvdb.ok(&["get", "a"]), "1");
    }
}

#[test]
fn a_watch_after_a_revision_prints_the_changes_since() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "config/a", "1"]);
    kvdb.ok(&["put", "config/a", "2"]);
    kvdb.ok(&["put", "other", "x"]);
    kvdb.ok(&["del", "config/a"]);
    let mut watch = kvdb.start(&["watch", "--tree", "config", "--after", "2"]);
    assert_eq!([watch.line(), watch.line()], ["put\tconfig/a\t3\t2", "delete\tconfig/a\t5"]);
    watch.signal(Signal::INT);
    assert_eq!(watch.end().code, 0);
}

#[test]
fn history_prints_all_changes_of_one_key_that_the_store_still_has() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["put", "a", "2"]);
    kvdb.ok(&["put", "other", "x"]);
    kvdb.ok(&["del", "a"]);
    kvdb.ok(&["put", "other", "y"]);
    assert_eq!(kvdb.ok(&["history", "a"]), "put\ta\t2\t1\nput\ta\t3\t2\ndelete\ta\t5\n");
    assert_eq!(kvdb.ok(&["history", "nosuch"]), "");
    kvdb.ok(&["compact", "3"]);
    let ran = kvdb.run(&["history", "a"]);
    assert_eq!((ran.code, ran.out.as_str()), (0, "put\ta\t3\t2\ndelete\ta\t5\n"), "{ran:?}");
    assert!(ran.err.contains("no history before revision 3"), "{ran:?}");
}

#[test]
fn an_expired_key_is_printed() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "session", "here", "--ttl", "300ms"]);
    let mut watch = kvdb.start(&["watch", "--tree", "--after", "1", "--json"]);
    let [put, expired] =
        [watch.line(), watch.line()].map(|line| serde_json::from_str::<serde_json::Value>(&line).unwrap());
    assert_eq!((&put["event"], &put["value"]), (&json!("put"), &json!("here")));
    assert_eq!((&expired["event"], &expired["key"]), (&json!("expire"), &json!("session")));
    watch.signal(Signal::INT);
    assert_eq!(watch.end().code, 0);
}

#[test]
fn exec_runs_for_every_event_in_order_and_gets_the_whole_value() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    assert_eq!(kvdb.run_with(&["put", "b", "-"], b"x\0y").code, 0);
    kvdb.ok(&["del", "a"]);
    let script = "echo $KVDB_EVENT $KVDB_KEY $KVDB_REVISION \"[$KVDB_VALUE]\" $(wc -c) >> log; exit 1";
    let watch = kvdb.start(&["watch", "--tree", "--after", "1", "--exec", script]);
    let wanted = "put a 2 [1] 1\nput b 3 [] 3\ndelete a 4 [1] 1\n";
    until("three events", || std::fs::read_to_string(kvdb.path("log")).ok().filter(|log| log.lines().count() == 3));
    assert_eq!(std::fs::read_to_string(kvdb.path("log")).unwrap(), wanted);
    watch.signal(Signal::INT);
    let ran = watch.end();
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.err.contains("ended with exit status: 1"), "{ran:?}");
}

#[test]
fn a_watch_after_a_compacted_revision_is_an_error() {
    let kvdb = Kvdb::new();
    let store = ["--store", "redb:kvdb.redb?history_revisions=1"];
    for number in 0..5 {
        kvdb.ok(&[store[0], store[1], "put", "a", &number.to_string()]);
    }
    let ran = kvdb.run(&[store[0], store[1], "--json", "watch", "a", "--after", "2"]);
    assert_eq!((ran.code, &ran.error()["kind"]), (1, &json!("Compacted")), "{ran:?}");
}

#[test]
fn with_prefix_ls_and_watch_take_a_text() {
    let kvdb = Kvdb::new();
    for key in ["vol-1", "volume"] {
        kvdb.ok(&["put", key, "x"]);
    }
    assert_eq!(kvdb.ok(&["ls", "--prefix", "vol-", "--keys"]), "vol-1\n");
    assert_eq!(kvdb.ok(&["ls", "vol-"]), "");
    let mut watch = kvdb.start(&["watch", "--prefix", "vol-", "--current"]);
    assert_eq!([watch.line(), watch.line()], ["put\tvol-1\t2\tx", "synced\t\t3"]);
    watch.signal(Signal::INT);
    assert_eq!(watch.end().code, 0);
}

#[cfg(target_os = "linux")]
#[test]
fn an_idle_watch_ends_with_its_reader() {
    use std::io::BufRead as _;
    let kvdb = Kvdb::new();
    for arguments in [&["watch", "k", "--current"][..], &["group", "watch", "web"], &["elect", "boss"]] {
        let mut watch = kvdb.command(arguments).spawn().unwrap();
        std::io::BufReader::new(watch.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        assert_eq!(crate::command::until("the watch ends", || watch.try_wait().unwrap()).code(), Some(141));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn an_idle_watch_survives_between_two_readers_of_a_fifo() {
    use std::fs::File;
    use std::io::{BufRead as _, BufReader, Read};

    fn first_line(reader: impl Read) -> String {
        BufReader::new(reader).lines().next().unwrap().unwrap()
    }

    let kvdb = Kvdb::new();
    let arguments = ["watch", "k", "--current"];
    let fifo = kvdb.path("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    // Opening it only for reading would block until there is a writer.
    let reader = File::options().read(true).write(true).open(&fifo).unwrap();
    let mut watch = kvdb.command(&arguments).stdout(File::create(&fifo).unwrap()).spawn().unwrap();
    first_line(reader);

    // The FIFO has no reader for as long as another watch takes to notice a closed pipe.
    let mut piped = kvdb.command(&arguments).spawn().unwrap();
    first_line(piped.stdout.take().unwrap());
    until("the piped watch ends", || piped.try_wait().unwrap());
    assert_eq!(watch.try_wait().unwrap(), None);

    let reader = File::open(&fifo).unwrap();
    kvdb.ok(&["put", "k", "v"]);
    let event = first_line(reader);
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(event, "put\tk\t2\tv");
}
