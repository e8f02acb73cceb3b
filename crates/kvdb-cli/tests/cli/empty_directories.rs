//! Tests the note about a key or a partial name that is used as a directory.

use crate::command::{Kvdb, Screen};

const NOTE: &str = "no keys below";

const COMMANDS: [&str; 11] = [
    "ls NAME",
    "tree NAME",
    "find NAME --name x",
    "export - --prefix NAME",
    "snapshot --prefix other --prefix NAME",
    "diff redb:kvdb.redb mem: --prefix NAME",
    "mirror redb:kvdb.redb mem: --once --prefix NAME",
    "cp --tree NAME copy",
    "del --tree NAME --dry-run",
    "mv --tree NAME moved",
    "del --tree NAME --yes",
];

fn store() -> Kvdb {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "config/app", "1"]);
    kvdb.ok(&["put", "other/key", "1"]);
    kvdb
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[test]
fn an_empty_directory_gets_one_note_at_a_terminal_and_the_same_result() {
    let kvdb = store();
    for (name, reason) in [("config/app", "`config/app` is a key"), ("conf", "its whole name")] {
        for command in COMMANDS.map(|command| command.replace("NAME", name)) {
            let (ran, shown) = kvdb.run_at_terminal(&words(&command), "");
            assert!(shown.matches(NOTE).count() == 1 && shown.contains(reason), "{command}: {shown}");
            assert!(!shown.contains("parent"), "a mirror of the parent would delete more: {shown}");
            let piped = kvdb.run(&words(&command));
            assert!(piped.code == ran.code && !piped.err.contains(NOTE), "{command}: {piped:?}");
        }
    }
    assert_eq!(kvdb.ok(&["get", "config/app"]), "1");
}

#[test]
fn there_is_no_note_where_it_would_be_wrong_or_redundant() {
    let kvdb = store();
    let others = [
        "--store mem: ls",
        "--json ls conf",
        "ls /other",
        "ls conf*",
        "ls --prefix x",
        "ls other --limit 0",
        "group ls conf",
    ];
    for command in COMMANDS.iter().chain(&others) {
        kvdb.ok(&["put", "config/app", "1"]);
        let (_, shown) = kvdb.run_at_terminal(&words(&command.replace("NAME", "config")), "");
        assert!(!shown.contains(NOTE), "{command}: {shown}");
    }
}

#[test]
fn a_watch_of_a_tree_mentions_only_a_key_of_that_name() {
    let kvdb = store();
    kvdb.ok(&["put", "flag", ""]);
    for name in ["config/app", "flag", "conf"] {
        let mut screen = Screen::start(kvdb.command(&["watch", "--tree", name, "--current"]), 80);
        let shown = screen.read_until("synced");
        screen.interrupt();
        assert_eq!(screen.end().code, 0);
        assert_eq!(shown.contains("without --tree"), name != "conf", "{shown}");
    }
}
