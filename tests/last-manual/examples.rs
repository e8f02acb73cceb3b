//! Compiles the Rust examples against the libraries that today's doctests get. It checks types, and links nothing.

use std::path::Path;
use std::process::Command;

use crate::Outcome;
use crate::pages::{Code, Kind, files};

/// Each directory of example programs, and the package whose libraries they use.
const PROGRAMS: [(&str, &str); 2] =
    [("crates/kvdb/examples", "kvdb-client"), ("crates/kvdb-compat/examples", "kvdb-compat")];

pub(crate) fn compile_blocks(root: &Path, code: &[Code]) -> Vec<Outcome> {
    let blocks = code.iter().filter(|code| code.kind == Kind::RustBlock);
    let compile_block = |block: &Code| {
        let file = Path::new("block.rs");
        std::fs::write(root.join(file), source(block)).unwrap();
        // Without `--test`, rustc would skip the body of a `#[test]`.
        Outcome { name: block.place.clone(), error: compile(root, "kvdb-client", file, &["--test"]) }
    };
    blocks.map(compile_block).collect()
}

pub(crate) fn compile_programs(root: &Path) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (directory, package) in PROGRAMS {
        let is_program = |file: &Path| file.components().count() == 1 || file.ends_with("main.rs");
        for file in files(&root.join(directory), "rs").iter().filter(|file| is_program(file)) {
            let file = Path::new(directory).join(file);
            outcomes.push(Outcome { name: file.display().to_string(), error: compile(root, package, &file, &[]) });
        }
    }
    outcomes
}

/// Turns a block into a source file. A line that begins with `#` and a space is code that rustdoc hides.
fn source(block: &Code) -> String {
    let lines = block.text.lines().map(|line| match line.trim_start() {
        "#" => "",
        trimmed => trimmed.strip_prefix("# ").unwrap_or(line),
    });
    let text = Vec::from_iter(lines).join("\n");
    if block.place.starts_with("README.md:") && !text.contains("fn main(") {
        include_str!("readme_context.rs").replace("// FRAGMENT", &text)
    } else {
        text
    }
}

/// Returns the compiler's errors, if there are any.
fn compile(root: &Path, package: &str, file: &Path, flags: &[&str]) -> Option<String> {
    let mut rustc = Command::new("rustc");
    rustc.current_dir(root).arg(file).arg(format!("@{package}.libraries")).args(flags);
    rustc.args(["--edition=2024", "--cap-lints=allow", "--emit=metadata=example.rmeta"]);
    let output = rustc.output().unwrap();
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}
