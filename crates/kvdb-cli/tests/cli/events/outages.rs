//! Tests that commands wait for a store that starts late (row 27), and that only a busy lock produces the conflict exit
//! code.

use super::harness::Wrapper::Lock;
use super::harness::{End, only};

#[test]
fn the_conflict_exit_code_is_that_of_a_busy_lock_alone() {
    for holders in ["", "--holders 1"] {
        only(&[Lock], |scene| {
            let lock = |options| scene.run(&format!("./kvdb lock x --wait 0s {holders} {options} -- sh -c 'exit 5'"));
            assert_eq!(lock("--conflict-exit-code 75").0, End::Code(5));
            assert_eq!(lock("--conflict-exit-code 256").0, End::Code(2));
            let _holder = scene.start_script(holders, "up; hold");
            assert_eq!(lock("--conflict-exit-code 0").0, End::Code(0));
            let (end, shown) = lock("--conflict-exit-code 255 --json");
            assert!(end == End::Code(255) && shown.contains(r#""kind":"LockTimeout""#), "{end:?} {shown}");
        });
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_conflict_exit_code_is_not_that_of_a_recovery_delay_or_of_a_silent_store() {
    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default()).unwrap();
    let proxy = kvdb_servers::Proxy::start(server.member(0).unwrap().port()).unwrap();
    only(&[Lock], |scene| {
        let store = format!("redis://127.0.0.1:{}?recovery_delay=10m", proxy.port());
        let lock =
            |options| scene.run(&format!("./kvdb --store '{store}' lock x --conflict-exit-code 75 {options} -- true"));
        assert_eq!(lock("--wait 0s --timeout 1m").0, End::Code(5));
        proxy.stall();
        let (end, shown) = lock("--wait 1s --timeout 300ms");
        assert!(matches!(end, End::Code(1 | 5)), "{end:?} {shown}");
    });
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn row_27_commands_wait_for_a_store_that_starts_late() {
    let server = kvdb_servers::Etcd::start(kvdb_servers::EtcdSetup::default().client_proxy()).unwrap();
    let member = server.member(0).unwrap();
    let proxy = member.client_proxy().unwrap();
    only(&[Lock], |scene| {
        assert_eq!(scene.run(&format!("./kvdb --store '{}' put k ready", server.uri())).0, End::Code(0));
        proxy.stall();
        let mut started = Vec::new();
        // With `connect_wait`, opening the store needs the server, as it does for a login.
        for (number, option) in ["", "&connect_wait=1s"].into_iter().enumerate() {
            let store = format!("'{}?timeout=1s{option}'", server.uri());
            for (line, text) in [
                (format!("lock a{number} --wait 10m -- echo ready"), "ready"),
                (format!("elect b{number} -- echo ready"), "ready"),
                (format!("temp c{number} -- echo ready"), "ready"),
                (format!("mirror {store} mem: --prefix none"), "following"),
                ("elect d".to_owned(), "nobody"),
                ("group watch e".to_owned(), "0\n"),
                ("wait k".to_owned(), "ready"),
                ("watch k --current".to_owned(), "ready"),
            ] {
                started.push((scene.start(&format!("./kvdb --store {store} {line}")), text));
            }
        }
        std::thread::sleep(std::time::Duration::from_secs(3));
        proxy.heal().unwrap();
        for (command, text) in &mut started {
            command.wait_for(text);
        }
    });
}
