//! Tests the commands for keys and leases, and their exit codes.

use std::io::Write as _;

use crate::command::{Kvdb, until};

#[test]
fn a_value_is_kept_between_processes() {
    let kvdb = Kvdb::new();
    assert_eq!(kvdb.ok(&["put", "config/greeting", "hello"]), "created config/greeting at revision 2\n");
    assert_eq!(kvdb.ok(&["get", "config/greeting"]), "hello");
    assert_eq!(kvdb.ok(&["put", "config/greeting", "-5"]), "set config/greeting at revision 3\n");
    assert_eq!(kvdb.ok(&["get", "config/greeting"]), "-5");
    assert_eq!(kvdb.ok(&["get", "config/greeting", "--at", "2"]), "hello");
    kvdb.ok(&["put", "flag", "--", "--create"]);
    assert_eq!(kvdb.ok(&["get", "flag"]), "--create");
}

#[test]
fn put_reads_binary_values_from_a_file_or_stdin() {
    let kvdb = Kvdb::new();
    let bytes: Vec<u8> = (0..=255).cycle().take(300_000).collect();
    std::fs::write(kvdb.path("image"), &bytes).unwrap();
    kvdb.ok(&["put", "image", "--file", "image"]);
    assert_eq!(kvdb.run(&["get", "image"]).bytes, bytes);
    for arguments in [["put", "copy", "-"].as_slice(), &["put", "copy", "--file", "-"]] {
        assert_eq!(kvdb.run_with(arguments, &bytes).code, 0);
        assert_eq!(kvdb.run(&["get", "copy"]).bytes, bytes);
    }
    kvdb.ok(&["put", "empty", ""]);
    assert_eq!(kvdb.ok(&["get", "empty"]), "");
}

#[test]
fn binary_values_are_not_printed_to_a_terminal() {
    let kvdb = Kvdb::new();
    for (value, printed) in [(&b"\x1b[31mred"[..], false), (b"\xff", false), (b"two\nlines", true)] {
        kvdb.run_with(&["put", "a", "-"], value);
        let (code, shown) = kvdb.show_at_terminal(&["get", "a"]);
        assert_eq!((code, shown.contains("binary")), (i32::from(!printed), !printed), "{shown:?}");
        assert_eq!(shown == "two\nlines\n", printed, "{shown:?}");
        assert_eq!(kvdb.run(&["get", "a"]).bytes, value);
    }
}

#[test]
fn keys_and_differences_have_colors_only_at_a_terminal() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["--store", "redb:b.redb", "put", "b", "1"]);
    assert_eq!(kvdb.show_at_terminal(&["ls"]).1, "\x1b[36ma\x1b[0m\t1\n");
    assert_eq!(kvdb.ok(&["ls"]), "a\t1\n");
    assert_eq!(kvdb.show_at_terminal(&["tree"]).1, ".\n└── \x1b[36ma\x1b[0m = 1\n");
    let (_, shown) = kvdb.show_at_terminal(&["diff", "redb:kvdb.redb", "redb:b.redb", "--keys"]);
    // Each line replaces the progress counter.
    let lines = Vec::from_iter(shown.split('\n').map(|line| line.rsplit("\x1b[2K").next().unwrap()));
    assert_eq!(lines, ["\x1b[31m- a\x1b[0m", "\x1b[32m+ b\x1b[0m", ""]);
}

#[test]
fn edit_writes_the_value_back_unless_the_key_has_changed() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a.toml", "old"]);
    let edit = |script: &str| {
        let mut command = kvdb.command(&["edit", "a.toml"]);
        let output = command.env_remove("VISUAL").env("EDITOR", script).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    // Like an editor, it adds a line break.
    assert_eq!(edit("f() { echo new > \"$1\"; }; f"), (Some(0), String::new()));
    assert_eq!(kvdb.ok(&["get", "a.toml"]), "new");
    assert!(edit("true").1.contains("not changed"));
    // Ctrl-C in an editor reaches all processes of the terminal.
    assert_eq!(edit("f() { kill -INT $PPID; echo newer > \"$1\"; }; f"), (Some(0), String::new()));
    assert_eq!(kvdb.ok(&["get", "a.toml"]), "newer");
    assert_eq!(edit("exit 3;").0, Some(1));
    let (binary, kept) = (env!("CARGO_BIN_EXE_kvdb"), kvdb.path("kept"));
    let script =
        format!("f() {{ echo mine > \"$1\"; {binary} put a.toml theirs >&2; echo \"$1\" > {}; }}; f", kept.display());
    let (code, err) = edit(&script);
    assert_eq!((code, kvdb.ok(&["get", "a.toml"]).as_str()), (Some(4), "theirs"), "{err}");
    let kept = std::fs::read_to_string(kept).unwrap();
    assert!(kept.trim().ends_with(".toml") && err.contains(kept.trim()), "{err}");
    assert_eq!(std::fs::read_to_string(kept.trim()).unwrap(), "mine\n");
    std::fs::remove_file(kept.trim()).unwrap();
}

#[test]
fn an_absent_key_exits_with_3() {
    let kvdb = Kvdb::new();
    kvdb.fails(3, &["put", "a", "1", "--update"]);
    assert!(kvdb.fails(3, &["get", "a"]).contains("a"));
    kvdb.fails(3, &["del", "a"]);
    kvdb.fails(3, &["put", "a", "1", "--if-revision", "2"]);
    kvdb.fails(3, &["lease", "keepalive", "00000000000000ff"]);
    kvdb.fails(3, &["lease", "revoke", "00000000000000ff"]);
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn get_of_a_directory_names_ls() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "config/a", "1"]);
    assert!(kvdb.fails(3, &["get", "config"]).contains("it is a directory; `kvdb ls config` lists its keys"));
}

#[test]
fn a_condition_that_fails_exits_with_4_and_writes_nothing() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1", "--create"]);
    kvdb.fails(4, &["put", "a", "2", "--create"]);
    kvdb.fails(4, &["put", "a", "2", "--if-revision", "9"]);
    kvdb.fails(4, &["put", "a", "2", "--if-value", "x"]);
    assert_eq!(kvdb.ok(&["get", "a"]), "1");
    kvdb.ok(&["put", "a", "2", "--if-revision", "2"]);
    kvdb.ok(&["put", "a", "-3", "--if-value", "2"]);
    kvdb.ok(&["put", "a", "4", "--update", "--if-value", "-3"]);
    assert_eq!(kvdb.ok(&["get", "a"]), "4");
}

#[test]
fn wrong_usage_exits_with_2() {
    let kvdb = Kvdb::new();
    for arguments in [
        ["nosuch"].as_slice(),
        &[],
        &["get"],
        &["put", "a"],
        &["put", "a", "b", "--file", "c"],
        &["put", "a", "b", "--create", "--update"],
        &["put", "a", "--craete"],
        &["put", "a", "b", "--ttl", "soon"],
        &["lock", "a"],
        &["lock", "a", "--"],
        &["watch"],
        &["watch", "a", "--after", "1", "--current"],
        &["del"],
        &["del", "a", "--all"],
        &["completions", "nosuch"],
    ] {
        kvdb.fails(2, arguments);
    }
    assert!(!kvdb.path("kvdb.redb").exists());
}

#[test]
fn the_whole_domain_is_deleted_only_with_all() {
    let kvdb = Kvdb::new();
    for key in ["a", "a/b", "a/c", "d"] {
        kvdb.ok(&["put", key, "1"]);
    }
    assert!(kvdb.fails(2, &["del", "--tree", ""]).contains("--all"));
    assert_eq!(kvdb.ok(&["del", "--tree", "/", "--yes"]), "deleted 0 keys\n");
    assert_eq!(kvdb.ok(&["del", "--tree", "a", "--yes"]), "deleted 2 keys\n");
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "a\nd\n");
    assert_eq!(kvdb.ok(&["del", "a"]), "deleted a at revision 7\n");
    assert_eq!(kvdb.ok(&["del", "--all", "--yes"]), "deleted 1 key\n");
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn ls_and_tree_show_what_is_below_a_directory() {
    let kvdb = Kvdb::new();
    for (key, value) in [("a", "1"), ("a/b/c", "two\nlines"), ("a/d", "3"), ("ab", "4")] {
        kvdb.ok(&["put", key, value]);
    }
    assert_eq!(kvdb.ok(&["ls", "a"]), "a/b/c\ttwo\\nlines\na/d\t3\n");
    assert_eq!(kvdb.ok(&["ls", "--keys", "--limit", "2"]), "a\na/b/c\n");
    let long = kvdb.ok(&["ls", "a/", "--long"]);
    assert_eq!(long.lines().count(), 3);
    assert_eq!(long.lines().last().unwrap().split_whitespace().collect::<Vec<_>>(), ["4", "1", "1", "-", "a/d"]);
    assert_eq!(
        kvdb.ok(&["tree"]),
        ".\n├── a = 1\n├── a/\n│   ├── b/\n│   │   └── c = two\\nlines\n│   └── d = 3\n└── ab = 4\n"
    );
    assert_eq!(kvdb.ok(&["tree", "a/b", "--full"]), "a/b/\n└── a/b/c = two\\nlines\n");
}

#[test]
fn domains_keep_keys_apart() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--domain", "app", "put", "a", "1"]);
    kvdb.ok(&["put", "a", "2", "--domain", "app2"]);
    assert_eq!(kvdb.ok(&["--store", "redb:kvdb.redb?domain=app", "ls"]), "a\t1\n");
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "app/a\napp2/a\n");
    kvdb.fails(2, &["--store", "redb:kvdb.redb?domain=app", "--domain", "app2", "ls"]);
}

#[test]
fn the_variable_kvdb_url_names_the_store() {
    let kvdb = Kvdb::new();
    let run = |arguments: &[&str]| kvdb.command(arguments).env("KVDB_URL", "redb:other.redb").output().unwrap();
    assert!(run(&["put", "a", "1"]).status.success());
    assert!(kvdb.path("other.redb").exists() && !kvdb.path("kvdb.redb").exists());
    assert_eq!(run(&["get", "a"]).stdout, b"1");
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let kvdb = Kvdb::new();
    let lease = kvdb.ok(&["lease", "grant", "60s"]);
    let lease = lease.trim();
    kvdb.ok(&["put", "session/1", "here", "--lease", lease]);
    assert_eq!(kvdb.ok(&["lease", "list"]), format!("{lease}\t1 key\n"));
    let info = kvdb.run(&["lease", "info", lease, "--json"]).json();
    assert_eq!(info["granted_ms"], 60_000);
    assert_eq!(info["keys"], serde_json::json!(["session/1"]));
    let left = info["remaining_ms"].as_u64().unwrap();
    assert!(left > 0 && left <= 60_000, "{info}");
    assert!(kvdb.ok(&["lease", "info", lease]).contains("session/1"));
    assert!(kvdb.ok(&["lease", "keepalive", lease]).contains("60s"));
    kvdb.ok(&["lease", "revoke", lease]);
    kvdb.fails(3, &["get", "session/1"]);
    kvdb.fails(3, &["lease", "info", lease]);
    kvdb.fails(3, &["put", "session/1", "here", "--lease", lease]);
}

#[test]
fn a_key_with_a_ttl_expires_while_no_process_runs() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "long", "here", "--ttl", "1h"]);
    let put = kvdb.run(&["put", "session", "here", "--ttl", "200ms", "--json"]).json();
    assert_eq!(put["ttl_ms"], 200);
    crate::command::until("the key has gone", || (kvdb.run(&["get", "session"]).code == 3).then_some(()));
    assert_eq!(kvdb.ok(&["get", "long"]), "here");
}

#[test]
fn help_version_and_completions_need_no_store() {
    let kvdb = Kvdb::new();
    let help = kvdb.ok(&["--help"]);
    for word in ["Examples:", "kvdb demo", "Exit codes:", "KVDB_URL"] {
        assert!(help.contains(word), "{word}: {help}");
    }
    for command in [
        "get",
        "put",
        "del",
        "ls",
        "tree",
        "watch",
        "lock",
        "lease",
        "backends",
        "version",
        "demo",
        "completions",
        "txn",
        "snapshot",
        "export",
        "import",
        "compact",
        "bench",
    ] {
        assert!(kvdb.ok(&[command, "--help"]).contains("Examples:"), "{command}");
    }
    assert!(kvdb.ok(&["version"]).starts_with(concat!("kvdb ", env!("CARGO_PKG_VERSION"))));
    assert!(kvdb.ok(&["completions", "bash"]).contains("complete -F"));
    assert!(kvdb.ok(&["backends"]).contains("REVISION_READS"));
    assert_eq!(std::fs::read_dir(kvdb.path(".")).unwrap().count(), 0);
    assert!(kvdb.ok(&["version", "--store", "mem:"]).contains("store: API"));
}

#[test]
fn version_has_the_commit_of_a_clone() {
    let git = std::process::Command::new("git").args(["rev-parse", "HEAD"]).output();
    let is_clone = std::path::Path::new("../../.git").exists();
    let head = git.ok().filter(|_| is_clone).map(|output| String::from_utf8(output.stdout).unwrap());
    let kvdb = Kvdb::new();
    let json = kvdb.run(&["version", "--json"]).json();
    assert_eq!(json["commit"].is_string(), head.is_some(), "{json}");
    if let Some((commit, head)) = json["commit"].as_str().zip(head) {
        assert!(head.starts_with(commit) && kvdb.ok(&["version"]).contains(&format!(" ({commit})\n")), "{json}");
    }
}

#[test]
fn version_calls_a_file_a_file_and_keeps_its_json() {
    let (kvdb, version) = (Kvdb::new(), env!("CARGO_PKG_VERSION"));
    for store in ["redb:kvdb.redb", "file:kvdb.redb"] {
        let text = kvdb.ok(&["version", "--store", store]);
        assert!(text.ends_with(&format!("store: a file, opened by kvdb-redb {version}\n")), "{text}");
        let json = kvdb.run(&["version", "--json", "--store", store]).json();
        assert_eq!(json["store"], serde_json::json!({ "api": "boltv1", "server": format!("boltv1 {version}") }));
    }
}

#[test]
fn backends_shows_that_a_file_can_be_shared_and_keeps_its_json() {
    let kvdb = Kvdb::new();
    let table = kvdb.ok(&["backends", "--markdown"]);
    let row = |start: &str| table.lines().find(|line| line.starts_with(start)).unwrap().split('|').map(str::trim);
    let shared: Vec<_> = row("|  ").zip(row("| SHARED ")).collect();
    assert!(shared.contains(&("redb", "yes (1)")) && shared.contains(&("mem", "no")), "{table}");
    assert!(
        table.lines().last().is_some_and(|note| note.starts_with("(1)") && note.contains("shared=true")),
        "{table}"
    );
    let json = kvdb.ok(&["backends", "--json"]);
    assert!(!json.lines().find(|line| line.contains("kvdb-redb")).unwrap().contains("\"SHARED\""), "{json}");
}

#[test]
fn bash_completes_keys_and_does_not_execute_them() {
    let kvdb = Kvdb::new();
    for key in ["config/a", "config/b", "other", "config/$(touch executed)"] {
        kvdb.ok(&["put", key, "1"]);
    }
    let script = "eval \"$(kvdb completions bash)\"; COMP_WORDS=(kvdb get config/); COMP_CWORD=2; \
                  _kvdb_keys kvdb config/ get; printf '%s\\n' \"${COMPREPLY[@]}\"";
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_kvdb")).parent().unwrap();
    let path = format!("{}:{}", binary.display(), std::env::var("PATH").unwrap());
    // Completion gives up after a second, so that a busy machine may need several tries.
    let completes = |script: &str, expected: &str| {
        until(&format!("bash completes {expected:?}"), || {
            let mut bash = std::process::Command::new("bash");
            let bash = bash.args(["-c", script]).env("PATH", &path).env_remove("KVDB_URL").current_dir(kvdb.path("."));
            (bash.output().unwrap().stdout == expected.as_bytes()).then_some(())
        });
    };
    completes(script, "config/\\$\\(touch\\ executed\\)\nconfig/a\nconfig/b\n");
    assert!(!kvdb.path("executed").exists());

    // Completion uses the store on the command line, although bash splits its URI into several words.
    kvdb.ok(&["--store", "redb:b.redb", "put", "typed", "1"]);
    let script = "eval \"$(kvdb completions bash)\"; COMP_LINE='kvdb --store \"redb:b.redb\" get '; \
                  COMP_WORDS=(kvdb --store '\"redb:b.redb\"' get ''); COMP_CWORD=4; \
                  _kvdb_keys kvdb '' get; printf '%s\\n' \"${COMPREPLY[@]}\"";
    completes(script, "typed\n");

    let after = |words: &str| {
        format!(
            "eval \"$(kvdb completions bash)\"; COMP_LINE='kvdb {words} oth'; COMP_WORDS=($COMP_LINE); \
             COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); _kvdb_keys kvdb oth x; echo \"${{COMPREPLY[@]}}\""
        )
    };
    for words in ["ls", "list", "--timeout 9s tree", "cp", "mv queue"] {
        completes(&after(words), "other\n");
    }
    for words in ["queue ls", "lock a -- cp"] {
        completes(&after(words), "\n");
    }
}

#[test]
fn zsh_and_fish_complete_keys_where_a_command_takes_one() {
    let kvdb = Kvdb::new();
    let zsh = kvdb.ok(&["completions", "zsh"]);
    assert!(zsh.starts_with("#compdef kvdb\n") && zsh.contains("\n_kvdb_keys() {"), "{zsh}");
    for command in ["get", "put", "edit", "del", "history", "watch", "wait", "ls", "tree", "cp", "mv"] {
        let (_, arguments) = zsh.split_once(&format!("({command})\n")).unwrap();
        assert!(arguments.split(";;").next().unwrap().contains(":_kvdb_keys'"), "{command}: {zsh}");
    }
    assert!(kvdb.ok(&["completions", "fish"]).contains("-a \"(__kvdb_keys)\""));
}

#[test]
fn a_closed_pipe_ends_the_command_quietly_but_not_with_success() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "big", &"x".repeat(100_000)]);
    let mut get = kvdb.command(&["ls"]).spawn().unwrap();
    drop(get.stdout.take());
    let output = get.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr), (Some(141), Vec::new()));
    for help in ["--help", "help"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        // A process that another test is starting may have a copy for a moment.
        until("nobody can read the pipe", || (&writer).write(b"x").is_err().then_some(()));
        let output = kvdb.command(&[help]).stdout(writer).output().unwrap();
        assert_eq!((output.status.code(), output.stderr), (Some(141), Vec::new()), "{help}");
    }
}

#[test]
fn versions_of_kvdb_are_printed_even_if_the_store_has_none() {
    let ran = Kvdb::new().run(&["--store", "nope:", "version"]);
    assert_eq!(ran.code, 2, "{ran:?}");
    assert!(ran.out.contains("backend mem:") && !ran.out.contains("store:"), "{ran:?}");
    assert!(ran.err.contains("`nope`"), "{ran:?}");
}
