//! Tests what `kvdb edit` does if an edit breaks a JSON value.

use std::process::Command;

use rustix::process::Signal;

use crate::command::{Kvdb, Screen, finish};

const OLD: &str = r#"{"a": 1}"#;
const BROKEN: &str = r#"{"a": 2,}"#;
const PROMPT: &str = "[E/s] ";

/// Stores `old`, and returns a command whose editor first writes [`BROKEN`], and then repairs it.
fn edit(kvdb: &Kvdb, old: &str, flags: &[&str]) -> Command {
    kvdb.ok(&["put", "k", old]);
    let script = format!(r#"if grep -q , "$1"; then echo '{{"a": 2}}'; else echo '{BROKEN}'; fi >next; cp next "$1""#);
    std::fs::write(kvdb.path("editor"), script).unwrap();
    let mut command = kvdb.command(&[&["edit", "k"], flags].concat());
    command.env("VISUAL", "sh editor").env("TMPDIR", kvdb.path(""));
    command
}

fn asked(kvdb: &Kvdb) -> Screen {
    let mut screen = Screen::start(edit(kvdb, OLD, &[]), 80);
    let shown = screen.read_until(PROMPT);
    assert!(shown.contains("line 1 column 9"), "{shown}");
    screen
}

#[test]
fn the_user_edits_again_or_saves_the_text_as_it_is() {
    let kvdb = Kvdb::new();
    for (keys, stored) in [("\n", r#"{"a": 2}"#), ("y\ns\n", BROKEN)] {
        let mut screen = asked(&kvdb);
        screen.press(keys);
        assert_eq!(screen.end().code, 0);
        assert_eq!(kvdb.ok(&["get", "k"]), stored);
    }
}

#[test]
fn saving_broken_json_keeps_the_revision_check() {
    let kvdb = Kvdb::new();
    let mut screen = asked(&kvdb);
    kvdb.ok(&["put", "k", "other"]);
    screen.press("s\n");
    assert_eq!(screen.end().code, 4);
    assert_eq!(kvdb.ok(&["get", "k"]), "other");
}

#[test]
fn ctrl_c_and_eof_write_nothing_and_keep_the_text() {
    let kvdb = Kvdb::new();
    for is_eof in [true, false] {
        let mut screen = asked(&kvdb);
        if is_eof {
            screen.press("\x04")
        } else {
            screen.interrupt()
        }
        let ran = screen.end();
        assert!(if is_eof { ran.code == 1 } else { ran.signal == Some(Signal::INT) }, "{ran:?}");
        let path = ran.out.lines().find_map(|line| line.strip_prefix("kvdb: your text is in ")).unwrap();
        assert_eq!(std::fs::read_to_string(path).unwrap().trim(), BROKEN);
        assert_eq!(kvdb.ok(&["get", "k"]), OLD);
    }
}

#[test]
fn scripts_and_other_values_get_no_question() {
    let kvdb = Kvdb::new();
    for (old, flags) in [(OLD, &["--json"][..]), ("12", &[]), ("[section]", &[])] {
        let mut screen = Screen::start(edit(&kvdb, old, flags), 80);
        assert!(!screen.read_until(PROMPT).contains(PROMPT));
        assert_eq!(screen.end().code, 0);
        assert_eq!(kvdb.ok(&["get", "k"]), BROKEN);
    }
    assert_eq!(finish(edit(&kvdb, OLD, &[]).spawn().unwrap()).code, 0);
    assert_eq!(kvdb.ok(&["get", "k"]), BROKEN);
}
