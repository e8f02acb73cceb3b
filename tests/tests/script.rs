//! What `./test` does on a machine that lacks servers. Its cargo, test programs and `fetch.sh` only print their arguments.
#![allow(clippy::unwrap_used)]

use std::process::Command;

const MACHINE: &str = r#"
    exec 2>&1; mkdir -p bin crates/kvdb-servers; cp "$0/../test" .
    cp -R "$0/../crates/kvdb-servers/fetch" "$0/../crates/kvdb-servers/stores.txt" crates/kvdb-servers
    stub() { printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod +x "$1"; }
    for program in tests/conformance backends/consul/consul crates/kvdb-cli/cli; do
        mkdir -p "${program%/*}"
        stub $program '[ "$1" != --bench ] || exec cat "$ROOT_OF_TEST/${0##*/}.ignored"
            echo "${0##*/} [${KVDB_SERVERS_DIR##*/}] $*: test $KVDB_TEST_PHASE"; [ "${0##*/} $1" != "$FAILS" ]'
        printf '{"manifest_path":"%s","target":{"name":"%s"},"profile":{"test":true},"executable":"%s"}\n' \
            "$PWD/${program%/*}/Cargo.toml" "${program##*/}" "$PWD/$program"
    done >programs.json
    export ROOT_OF_TEST=$PWD
    printf 'test %s ... ignored, why: ./test %s\n' usual consul timed 'soak consul' follower deployments >consul.ignored
    echo 'test burst ... ignored, flood, run by ./test deployments' >>consul.ignored
    printf 'test %s ... ignored, why: ./test %s\n' served command mac redb stopped 'soak redb' outage soak >cli.ignored
    echo 'test large ... ignored, slow: ./test soak redb' >>cli.ignored
    printf 'test %s ... ignored, needs %s: ./test command\n' users root disk 'a disk, by unshare' >>cli.ignored
    mkdir tests/upgrade; stub tests/upgrade/run 'echo "upgrade: $*."'
    stub bin/cargo 'echo "cargo [$KVDB_TEST_STORES] $*"; grep -v "${UNBUILT:-^$}" programs.json'
    stub bin/flock :; stub bin/setpriv :
    stub bin/id 'echo "${USER_ID:-0}"'
    stub bin/unshare '[ "$LACKS" != unshare ]'
    stub bin/uname 'echo "${SYSTEM:-Linux}"'
    stub crates/kvdb-servers/fetch.sh 'for x; do [ $x != "$LACKS" ] || { echo "Install $x" >&2; exit 1; }; echo "$x 1.0"; done'
    PATH=$PWD/bin:$PATH
"#;

/// Runs a command, checks its exit code and its last line, and returns its output.
#[track_caller]
fn run(command: &str, code: i32, last: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{MACHINE}{command}"), env!("CARGO_MANIFEST_DIR")]).current_dir(&dir);
    let output = shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert_eq!((output.status.code(), said.lines().last()), (Some(code), Some(last)), "{said}");
    said
}

#[test]
fn a_whole_run_closes_with_the_versions() {
    let said = run("./test", 0, "all green");
    assert!(said.split_once("closing lines").unwrap().1.contains("etcd 1.0\nconsul 1.0\n"), "{said}");
}

#[test]
fn a_backend_runs_its_ignored_tests_on_servers_and_its_other_tests_without() {
    let said = run("./test", 0, "all green");
    for line in [
        "conformance [] --skip=[mem]",
        "consul [only-ignored-tests-have-servers] :",
        "consul [] --ignored --exact usual:",
    ] {
        assert_eq!(said.matches(line).count(), 1, "{line}: {said}");
    }
    assert!(said.split_once("by test program").unwrap().1.contains("backends/consul consul, ignored tests"), "{said}");
}

#[test]
fn the_reason_of_an_ignored_test_selects_its_run() {
    for (command, lines) in [
        (
            "./test",
            &["--exact usual:", "--exact served mac users disk:", "cargo [] test --no-fail-fast --\n", "--doc"][..],
        ),
        ("./test command", &["--exact served mac users disk:"]),
        ("./test redb", &["--exact mac:"]),
        ("./test soak", &["--exact timed follower:", "--exact stopped outage:", "set KVDB_SEED="]),
        ("./test soak memory redb consul", &["--exact timed follower:", "--exact stopped:", "upgrade: redb consul."]),
    ] {
        // `./test command` builds only the tests of the CLI.
        let unbuilt = if command.ends_with("command") { "name.:.con" } else { "" };
        let said = run(&format!("UNBUILT={unbuilt} {command} && echo passed"), 0, "passed");
        assert!(lines.iter().all(|line| said.contains(line)), "{command}: {said}");
    }
}

#[test]
fn the_soak_runs_each_test_in_one_phase_and_one_phase_at_a_time() {
    let said = run("./test soak", 0, "all green");
    let programs: Vec<&str> = said.lines().filter(|line| line.contains(": test ")).collect();
    let expected = [
        "cli [] --ignored --exact stopped outage: test timing",
        "consul [] --ignored --exact timed follower: test timing",
        "conformance [] : test timing",
        "consul [] --ignored --exact burst --test-threads=1: test floods",
        "cli [] --ignored --exact large: test load",
        "conformance [] : test load",
    ];
    assert_eq!(programs, expected, "{said}");
}

#[test]
fn the_soak_goes_on_after_a_failed_phase_and_then_fails() {
    let said = run("KVDB_SEED=5 FAILS='consul --ignored' ./test soak", 1, "FAILED: tests, with KVDB_SEED=5");
    assert!(said.contains("error: test failed: backends/consul consul, ignored tests (timing)"), "{said}");
    assert!(said.contains("test load") && said.contains("upgrade: "), "{said}");
}

#[test]
fn an_inherited_phase_does_not_narrow_a_run() {
    let said = run("KVDB_TEST_PHASE=timing ./test", 0, "all green");
    assert!(!said.contains("test timing"), "{said}");
}

/// Runs a shell script in the root of the workspace, and returns its output.
fn in_workspace(script: &str) -> String {
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", script]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// No run would have a test with another reason.
#[test]
fn each_ignored_test_names_a_run() {
    let stores = in_workspace("grep -o '^[a-z]*' crates/kvdb-servers/stores.txt");
    let marks = in_workspace(r"grep -rE --include='*.rs' --exclude-dir=target '^ *#\[ignore' .");
    for mark in marks.lines().filter(|mark| !mark.contains("writes the fixture")) {
        let run = mark.rsplit_once(" ./test").and_then(|(_, run)| run.strip_suffix("\"]")).expect(mark);
        let store = run.strip_prefix(" soak").unwrap_or(run).trim();
        let is_known = store.is_empty() || stores.lines().any(|known| known == store);
        assert!(is_known || [" command", " deployments"].contains(&run), "{mark}");
    }
}

#[test]
fn only_the_tests_get_test_features_and_cargo_test_builds_no_network_client() {
    let tree =
        |selection| in_workspace(&format!("cargo tree --locked --offline --prefix none -f '{{p}} {{f}}' {selection}"));
    for selection in ["-e normal -p kvdb-cli", "-e normal -p kvdb-client"] {
        let packages = tree(selection);
        assert!(!packages.contains("test-util") && !packages.contains("kvdb-sim"), "{packages}");
    }
    let packages = tree("");
    assert!(packages.contains("test-util") && !packages.contains("kvdb-net"), "{packages}");
}

#[test]
fn the_time_of_a_program_is_recorded() {
    let said = run("./test >/dev/null; grep -cE '^[0-9]+ [0-9]+ [0-9]+$' target/test-logs/jobs/1/time", 0, "1");
    assert_eq!(said, "1\n");
}

#[test]
fn a_failed_or_missing_program_fails_the_run() {
    let said = run("FAILS='consul --ignored' ./test", 1, "FAILED: tests");
    assert!(said.contains("error: test failed: backends/consul consul, ignored tests, with exit code 1"), "{said}");
    run("UNBUILT=conformance ./test", 1, "FAILED: tests");
}

/// `test = false` saves the build of an empty program, and would hide a unit test that is added later.
#[test]
fn no_unit_test_is_switched_off() {
    let script = r#"
        for manifest in ./Cargo.toml ../*/*/Cargo.toml; do
            src=${manifest%/*}/src
            case $(awk '/^\[/ { part = $0 } /^test = false/ { print part }' "$manifest") in
            '[lib]'*) grep -rlE '#\[(tokio::)?test' "$src" ;;
            '[[bin]]') grep -lE '#\[(tokio::)?test|^mod ' "$src/main.rs" ;;
            esac
        done"#;
    let output = Command::new("sh").args(["-c", script]).current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), "");
}

#[test]
fn a_store_without_a_server_is_skipped() {
    let last = "passed on memory redb etcd zookeeper postgres redis; SKIPPED the tests that need: consul";
    let said = run("LACKS=consul ./test", 0, last);
    for text in
        ["SKIPPED consul: Install consul", "[memory,redb,etcd,zookeeper,postgres,redis]", "--exclude kvdb-consul"]
    {
        assert!(said.contains(text), "{text}: {said}");
    }
}

#[test]
fn tests_that_need_a_missing_privilege_are_left_out_and_named() {
    let all = "passed on memory redb etcd consul zookeeper postgres redis";
    for (lack, what, rest) in [("USER_ID=1000", "root", "disk"), ("LACKS=unshare", "unshare", "users")] {
        for (command, passed) in [("./test", all), ("UNBUILT=name.:.con ./test command", "passed")] {
            let said = run(&format!("{lack} {command}"), 0, &format!("{passed}; SKIPPED the tests that need: {what}"));
            assert!(said.contains(&format!("--exact served mac {rest}:")), "{said}");
            assert!(said.contains(&format!("SKIPPED {what}: ")), "{said}");
        }
    }
    run("USER_ID=1000 ./test redb", 0, "all green on redb only");
    run("LACKS=unshare ./test redb", 0, "passed on redb; SKIPPED the tests that need: unshare");
    run("USER_ID=1000 KVDB_TEST_REQUIRE=all ./test", 1, "FAILED: servers");
    run("USER_ID=1000 KVDB_TEST_REQUIRE=all ./test command", 1, "FAILED: privileges");
}

#[test]
fn on_macos_the_quick_run_passes_and_names_what_needs_linux() {
    let said = run("SYSTEM=Darwin ./test memory redb", 0, "passed on memory redb; SKIPPED the tests that need: Linux");
    assert!(said.contains("SKIPPED Linux: ") && !said.contains("util-linux"), "{said}");
    let said = run("SYSTEM=Darwin ./test etcd", 1, "FAILED: servers");
    assert!(said.contains("SKIPPED etcd: the test servers need Linux."), "{said}");
}

#[test]
fn the_quick_run_builds_no_store_on_servers() {
    let said = run("./test memory redb", 0, "all green on memory,redb only");
    assert!(said.contains("--no-default-features --features= ") && said.contains("--exclude kvdb-net"), "{said}");
    assert!(!said.contains("protoc") && !said.contains("--doc"), "{said}");
    let said = run("./test redb etcd", 0, "all green on redb,etcd only");
    assert!(said.contains("--features=kvdb-tests/etcd ") && said.contains("protoc 1.0"), "{said}");
}

#[test]
fn postgres_is_tested_without_a_pooler() {
    let said = run("LACKS=pgbouncer ./test postgres", 0, "passed on postgres; SKIPPED the tests that need: pgbouncer");
    assert!(said.contains("--skip=behind_a_pooler"), "{said}");
}

#[test]
fn a_named_or_required_store_without_a_server_fails_the_run() {
    run("LACKS=etcd ./test etcd redb", 1, "FAILED: no server for etcd; the other tests passed");
    run("LACKS=etcd ./test etcd", 1, "FAILED: servers");
    run("LACKS=pgbouncer KVDB_TEST_REQUIRE=all ./test", 1, "FAILED: servers");
}
