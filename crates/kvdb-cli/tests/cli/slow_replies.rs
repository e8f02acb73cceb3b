//! Tests the notice that the CLI prints when a reply takes more than a second. Any reply can be that slow on a busy
//! machine, so the other tests ignore these notices.

use std::fs::{File, read_to_string};

use kvdb_servers::{Proxy, Redis, RedisSetup};

use crate::command::{Kvdb, until};

/// Removes the reports of slow replies, as text or JSON. Those of a refused connection or a lost quorum stay.
pub(crate) fn without_slow_replies(output: &str) -> String {
    let is_report = |line: &str| line.contains(" does not reply, retrying") || line.contains(" is back after ");
    output.split_inclusive('\n').filter(|line| !is_report(line)).collect()
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_slow_reply_is_reported_and_the_command_succeeds() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let proxy = Proxy::start(server.member(0).unwrap().port()).unwrap();
    let store = format!("redis://127.0.0.1:{}?recovery_delay=0s&timeout=1m&dial_timeout=1m", proxy.port());
    let kvdb = Kvdb::new();
    let stderr = || read_to_string(kvdb.path("stderr")).unwrap();
    for (flags, began, over) in [
        (&[][..], " does not reply, retrying for ", " is back after "),
        (&["--json"], r#""outage":"began""#, r#""outage":"over""#),
    ] {
        proxy.stall();
        let mut command = kvdb.command(&[&["--store", &store, "put", "k", "v"], flags].concat());
        let mut put = command.stderr(File::create(kvdb.path("stderr")).unwrap()).spawn().unwrap();
        until("the silence is reported", || stderr().contains(began).then_some(()));
        proxy.heal().unwrap();
        let status = put.wait().unwrap();
        assert!(status.success() && stderr().contains(over), "{status}: {}", stderr());
        assert_eq!(without_slow_replies(&stderr()), "");
    }
}

#[test]
fn errors_and_other_outages_are_not_ignored() {
    let others = "kvdb: etcd h cannot be reached, retrying for 9 s: refused\n\
                  kvdb: etcd h has no quorum, retrying\n\
                  kvdb: get a on etcd: the store does not reply";
    assert_eq!(without_slow_replies(&format!("kvdb: etcd h does not reply, retrying\n{others}")), others);
}
