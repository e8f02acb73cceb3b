//! Runs jobs concurrently. Most tests wait for TTLs and elections, so there are more *lanes* than a small machine has cores.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::marks::Run;
use crate::programs::Seeds;
use crate::selection::{Job, Kind};
use crate::shell::{Group, Shell};

/// A servers directory that doesn't exist, so that an unmarked test fails if it starts a server.
pub const NO_SERVERS: &str = "target/test-logs/only-marked-tests-have-servers";

/// A job with its environment.
pub struct Task<'a> {
    pub job: Job<'a>,
    pub run: Run,
    shell: Shell,
}

pub struct Outcome {
    pub label: String,
    pub has_passed: bool,
    pub elapsed: Duration,
    pub cpu: Duration,
    pub output: PathBuf,
}

impl Outcome {
    pub const HEADING: &str = "elapsed     CPU  result  program";

    pub fn row(&self) -> String {
        let result = if self.has_passed { "ok" } else { "FAILED" };
        format!("{:5} s {:5} s  {result:6}  {}", self.elapsed.as_secs(), self.cpu.as_secs(), self.label)
    }
}

impl<'a> Task<'a> {
    pub fn new(job: Job<'a>, run: Run, shell: &Shell) -> Result<Self> {
        let mut shell = shell.clone();
        if let Some(phase) = run.phase() {
            shell.set("KVDB_TEST_PHASE", phase);
        }
        match job.kind {
            Kind::OwnHarness | Kind::Marked => {}
            Kind::Unmarked => shell.set("KVDB_SERVERS_DIR", std::path::absolute(NO_SERVERS)?.display()),
            Kind::MoreSeeds(seeds) => {
                let count: u64 = shell.get("KVDB_SEEDS").map_or(Ok(100), |count| count.parse())?;
                shell.set("KVDB_SEEDS", if matches!(seeds, Seeds::FewFixed) { count / 20 + 1 } else { count });
                if !matches!(seeds, Seeds::Fresh) {
                    shell.unset("KVDB_SEED");
                }
            }
        }
        Ok(Self { job, run, shell })
    }

    pub fn tests(&self) -> Result<Vec<String>> {
        self.job.program.tests(&self.shell, &self.job.arguments)
    }

    pub fn command(&self) -> Command {
        // Simulations only compute, so they yield to the tests on the real clock.
        let niceness = if matches!(self.job.kind, Kind::MoreSeeds(_)) { "10" } else { "0" };
        let mut command = self.job.program.in_package(self.shell.command("nice"));
        command.args(["-n", niceness]).arg(&self.job.program.executable).args(&self.job.arguments);
        command
    }

    fn execute(&self, output: PathBuf) -> Result<Outcome> {
        let label = self.job.label() + &self.run.phase().map(|phase| format!(" ({phase})")).unwrap_or_default();
        let mut file = File::options().create_new(true).append(true).open(&output)?;
        writeln!(file, "     Running {label}")?;
        let mut command = self.command();
        command.stdout(file.try_clone()?).stderr(file.try_clone()?);
        let began = Instant::now();
        let usage = Group::spawn(command)?.wait()?;
        let elapsed = began.elapsed();
        // A test that calls `exit(0)` ends its program early, and the remaining tests don't run.
        let has_finished = String::from_utf8_lossy(&fs::read(&output)?).contains("\ntest result: ");
        let has_passed = usage.status.success() && has_finished;
        if !has_passed {
            let detail = if has_finished { "" } else { " and no result" };
            writeln!(file, "\nerror: test failed: {label}, with {}{detail}", usage.status)?;
        }
        Ok(Outcome { label, has_passed, elapsed, cpu: usage.rusage.utime + usage.rusage.stime, output })
    }
}

/// Runs all tasks, and prints a row as each one ends. Returns their outcomes in the order of the tasks.
pub fn run(tasks: &[Task<'_>], lanes: usize, directory: &Path) -> Result<Vec<Outcome>> {
    writeln!(io::stdout(), "The output of the running programs is in {}.\n{}", directory.display(), Outcome::HEADING)?;
    let waiting = Mutex::new(tasks.iter().enumerate());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let ended = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..lanes {
            scope.spawn(|| {
                while let Some((index, task)) = next() {
                    let outcome = task.execute(directory.join(format!("{}-{index}.txt", task.run)));
                    let is_shown =
                        outcome.as_ref().is_ok_and(|outcome| writeln!(io::stdout(), "{}", outcome.row()).is_ok());
                    ended.lock().unwrap_or_else(PoisonError::into_inner).push((index, outcome));
                    if !is_shown {
                        // The error, or the closed stdout, fails the run when this function has returned.
                        break;
                    }
                }
            });
        }
    });
    let mut ended = ended.into_inner().unwrap_or_else(PoisonError::into_inner);
    ended.sort_by_key(|(index, _)| *index);
    let outcomes: Vec<Outcome> = ended.into_iter().map(|(_, outcome)| outcome).collect::<Result<_>>()?;
    ensure!(outcomes.len() == tasks.len(), "some test programs have not run");
    Ok(outcomes)
}
