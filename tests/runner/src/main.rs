//! The program behind `./test`, which starts it in the repository's root.
//!
//! A run takes these steps, and `suite` performs them in order:
//!
//! 1. `machine` provides the servers that `stores` lists, and finds out what is missing.
//! 2. `cargo` builds the test programs, and `programs` reads the `marks` of their tests.
//! 3. `selection` decides which jobs the run has.
//! 4. `lanes` runs the jobs concurrently, and `report` prints the results.

mod arguments;
mod cargo;
mod lanes;
mod machine;
mod marks;
mod programs;
mod report;
mod selection;
mod shell;
mod shortcuts;
mod stores;
mod suite;

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Result;

use crate::arguments::Arguments;
use crate::shell::Shell;
use crate::stores::Stores;

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        // The error may be that stdout is closed.
        let _ = writeln!(std::io::stdout(), "error: {error:#}\nFAILED");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode> {
    let stores = Stores::read()?;
    let arguments = Arguments::read(&stores);
    let shell = Shell::new();
    match arguments.shortcut {
        Some(shortcut) => shortcuts::run(shortcut, shell, &stores),
        None => suite::run(&arguments.suite, shell, &stores),
    }
}
