//! Tests how `kvdb watch --exec` handles signals and background processes, and the hint for watching a directory as a
//! key.

use rustix::process::Signal;

use super::harness::Wrapper::Bare;
use super::harness::{End, Scene, Started, only, pause, state};
use crate::command::until;

/// Starts a watch whose shell runs this script as its child, for two events.
fn watch(scene: &Scene, script: &str) -> Started {
    scene.run("./kvdb put d/a 1");
    scene.run("./kvdb put d/b 2");
    scene.write("hold", "");
    scene.script("job", script);
    let mut watch = scene.start("./kvdb watch --tree d --current --exec 'trap : TERM INT HUP USR1; sh job; true'");
    watch.wait_for("up\n");
    watch
}

#[test]
fn row_26_a_watch_passes_the_signal_on_and_waits() {
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        only(&[Bare], |scene| {
            let mut watch = watch(scene, "trap 'echo cleaning' TERM INT HUP; up; hold; echo cleaned");
            watch.signal(signal);
            watch.wait_for("cleaning");
            assert!(!watch.has_ended());
            scene.proceed();
            watch.assert_end(End::Code(0));
            assert_eq!([watch.count("cleaned"), watch.count("put\t")], [1, 1], "{}", watch.shown());
        });
    }
}

#[test]
fn row_11_a_later_signal_kills_the_command_of_a_watch() {
    only(&[Bare], |scene| {
        let mut watch = watch(scene, "trap 'echo refused' TERM; up; hold");
        watch.signal(Signal::TERM);
        watch.wait_for("refused");
        pause();
        watch.signal(Signal::TERM);
        watch.assert_end(End::Code(0));
        watch.wait_for("sent KILL");
        assert_eq!(state(scene.pid("pid")), None);
    });
}

#[test]
fn row_17_the_command_of_a_killed_watch_ends() {
    only(&[Bare], |scene| {
        watch(scene, "up; hold").signal(Signal::KILL);
        until("the script has ended", || state(scene.pid("pid")).is_none().then_some(()));
    });
}

#[test]
fn row_26_a_watch_leaves_background_processes_alone() {
    only(&[Bare], |scene| {
        let mut watch = watch(scene, "(hold; echo $KVDB_KEY >>log) & up");
        watch.wait_for("synced");
        watch.signal(Signal::USR1);
        scene.run("./kvdb del d/a");
        watch.wait_for("delete");
        scene.proceed();
        scene.wait_for("log", "d/b");
        assert_eq!(watch.count("kvdb:"), 0, "{}", watch.shown());
    });
}

#[test]
fn row_26_a_watch_leaves_background_processes_alone_if_their_shell_dies() {
    only(&[Bare], |scene| {
        scene.run("./kvdb put a 1");
        scene.write("hold", "");
        scene.script("job", "hold; echo $KVDB_KEY >>log");
        let mut watch = scene.start("./kvdb watch a --current --exec 'sh job & kill $$'");
        watch.wait_for("synced");
        assert_eq!(watch.count("sent KILL"), 0, "{}", watch.shown());
        scene.proceed();
        scene.wait_for("log", "a");
    });
}

#[test]
fn a_directory_in_place_of_a_key_gets_a_hint() {
    only(&[Bare], |scene| {
        const HINT: &str = "kvdb watch --tree config";
        scene.run("./kvdb put config/a 1");
        for line in ["watch config", "wait config", "wait config --absent"] {
            scene.start(&format!("./kvdb {line}")).wait_for(HINT);
        }
        assert_eq!(scene.run("./kvdb wait conf --absent"), (End::Code(0), String::new()));
        scene.run("./kvdb put config 1");
        let mut watch = scene.start("./kvdb watch config --current");
        watch.wait_for("synced");
        assert_eq!(watch.count(HINT), 0);
    });
}

#[test]
fn row_26_a_signal_to_the_group_of_a_watch_reaches_its_background_processes() {
    only(&[Bare], |scene| {
        scene.run("./kvdb put a 1");
        let mut watch =
            scene.start("./kvdb watch a --current --exec 'sleep 100 & echo $! >server; echo $PPID >parent'");
        watch.wait_for("synced");
        rustix::process::kill_process_group(scene.pid("parent"), Signal::TERM).unwrap();
        until("the server has ended", || state(scene.pid("server")).is_none().then_some(()));
    });
}
