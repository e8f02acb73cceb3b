// The `main` of a release's test, and the macro `programs!` that lists its programs.
//
// They read their arguments and write files, so each one runs as a child process in a new directory. One binary has them all.

use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Trial};

/// The variable that names the program of a child process.
const PROGRAM: &str = "KVDB_FROZEN_PROGRAM";

macro_rules! programs {
    ($($name:ident => $lines:expr,)+) => {
        $(mod $name {
            include!(concat!(env!("CARGO_MANIFEST_DIR"), "/programs/", stringify!($name), ".rs"));

            pub(crate) fn run() {
                main().unwrap();
            }
        })+

        /// Each program with the lines that it must print, in any order.
        const PROGRAMS: &[(&str, fn(), &[&str])] = &[$((stringify!($name), $name::run, &$lines)),+];
    };
}

fn main() -> ExitCode {
    if let Ok(wanted) = std::env::var(PROGRAM) {
        // Ends a program that hangs.
        std::thread::spawn(|| {
            std::thread::sleep(std::time::Duration::from_secs(120));
            eprintln!("the program still runs after 120 s");
            std::process::exit(1);
        });
        PROGRAMS.iter().find(|(name, ..)| *name == wanted).unwrap().1();
        return ExitCode::SUCCESS;
    }
    // The name of a package cannot contain dots.
    let release = env!("CARGO_PKG_NAME").trim_start_matches("kvdb-frozen-").replace('_', ".");
    let tests = PROGRAMS.iter().map(|&(name, _, lines)| {
        Trial::test(format!("{name} of {release} runs unedited"), move || {
            let directory = tempfile::tempdir()?;
            let output = Command::new(std::env::current_exe()?).env(PROGRAM, name).current_dir(&directory).output()?;
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{output:?}");
            assert!(lines.iter().all(|line| printed.lines().any(|found| found == *line)), "{printed}");
            Ok(())
        })
    });
    libtest_mimic::run(&Arguments::from_args(), tests.collect()).exit_code()
}
