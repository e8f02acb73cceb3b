//! Rejects systems other than Unix, and sets `KVDB_COMMIT` for `kvdb version` if this is a clone of kvdb.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // A `compile_error!` would be followed by an error for every use of a Unix API.
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!("cargo::error=the command `kvdb` needs Linux, macOS or WSL; the library `kvdb-client` does not");
    }
    // A copy inside another repository must not print the commit of that repository.
    if git(&["rev-parse", "--show-prefix"]).as_deref() != Some("crates/kvdb-cli/") {
        return;
    }
    // Each commit and each checkout changes one of them. Cargo would build again and again for a file that is missing.
    for file in ["HEAD", "logs/HEAD"].into_iter().filter_map(|name| git(&["rev-parse", "--git-path", name])) {
        if Path::new(&file).exists() {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    if let Some(commit) = git(&["rev-parse", "--short=8", "HEAD"]) {
        println!("cargo::rustc-env=KVDB_COMMIT={commit}");
    }
}
