//! Checks that what the last release's manual shows still works: its Rust examples compile against the present code, and
//! its commands parse. Nothing from that manual is run.
//!
//! `run` reads the manual from git, and starts this program.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod commands;
mod examples;
mod exceptions;
mod pages;

use std::path::PathBuf;

/// The result of checking one example or command.
struct Outcome {
    /// The name by which `exceptions.txt` refers to it.
    name: String,
    error: Option<String>,
}

#[test]
#[ignore = "run: manual"]
fn the_last_manual_still_works() {
    let root = PathBuf::from(std::env::var_os("KVDB_LAST_MANUAL").expect("run this by `./test last-manual`"));
    let code = pages::read(&root);
    let mut outcomes = Vec::new();
    for (kind, found) in [
        ("Rust blocks", examples::compile_blocks(&root, &code)),
        ("example programs", examples::compile_programs(&root)),
        ("commands", commands::parse_all(&code)),
    ] {
        assert!(!found.is_empty(), "found no {kind} in {}", root.display());
        println!("checked {} {kind}", found.len());
        outcomes.extend(found);
    }
    let problems = exceptions::problems(include_str!("exceptions.txt"), &outcomes);
    assert!(
        problems.is_empty(),
        "{}\n\nFix the code. If users gain from a break, list it in tests/last-manual/exceptions.txt.",
        problems.join("\n\n")
    );
}
