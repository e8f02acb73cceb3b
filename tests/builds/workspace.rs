//! Tests the workspace's manifests: which features the builds get, and that no unit test is switched off.
#![allow(clippy::unwrap_used)]

use std::process::Command;

/// Runs a shell script in the root of the workspace, and returns its output.
fn in_workspace(script: &str) -> String {
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", script]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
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

/// `test = false` saves the build of an empty program, and would hide a unit test that is added later. The `in_memory`
/// directories belong to a test program.
#[test]
fn no_unit_test_is_switched_off() {
    let script = r#"
        for manifest in ./Cargo.toml ../*/*/Cargo.toml; do
            src=${manifest%/*}/src
            case $(awk '/^\[/ { part = $0 } /^test = false/ { print part }' "$manifest") in
            '[lib]'*) grep -rlE --exclude-dir=in_memory '#\[(tokio::)?test' "$src" ;;
            '[[bin]]') grep -lE '#\[(tokio::)?test|^mod ' "$src/main.rs" ;;
            esac
        done"#;
    let output = Command::new("sh").args(["-c", script]).current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), "");
}
