//! Tests that the CLI suggests `layout=plain` to show the znodes of other programs.

use kvdb_servers::{ZooKeeper, ZooKeeperSetup};
use kvdb_testsuite::{Proof, ensure, ensure_eq};

use crate::harness::command::command;
use crate::keys::foreign::kvdb;

/// In the layout `native` the znodes of other programs are not keys, and the command names the option that shows them.
pub(super) fn znodes() -> Proof {
    const NAMED: &str = "?layout=plain";
    let zookeeper = ZooKeeper::start(ZooKeeperSetup::default())?;
    zookeeper.cli(&["create /app", "create /app/leader them"])?;
    let uri = format!("{}/app", zookeeper.uri().trim_end_matches('/'));
    let run = |uri: &str, arguments: &[&str]| -> Proof<(bool, String, String)> {
        let output = command(&[&["--store", uri], arguments].concat())?.output()?;
        Ok((output.status.success(), String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
    };
    for (arguments, succeeds) in [(&["get", "leader"][..], false), (&["ls"], true), (&["del", "leader"], false)] {
        let (success, out, delivered) = run(&uri, arguments)?;
        ensure!(
            success == succeeds && out.is_empty() && delivered.contains(NAMED),
            "{arguments:?}: {out:?} {delivered:?}"
        );
    }
    let plain = format!("{uri}{NAMED}");
    ensure_eq!(kvdb(&["--store", &plain, "ls"])?, "leader\tthem\n");
    let (success, out, delivered) = run(&uri, &["put", "leader", "us"])?;
    ensure!(!success && delivered.contains(NAMED), "{out:?} {delivered:?}");
    ensure_eq!(kvdb(&["--store", &plain, "get", "leader"])?, "them");
    kvdb(&["--store", &plain, "put", "leader", "us", "--if-value", "them"])?;
    ensure!(zookeeper.cli(&["get /app/leader"])?.contains("us"), "zkCli sees another value");
    Ok(())
}
