//! Prints and logs the stages of a run, and summarizes them at the end.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::lanes::{self, Outcome, Task};
use crate::machine::Machine;
use crate::shell::Group;

const LOGS: &str = "target/test-logs";

/// The first words of the lines with the figures of fault tests.
const FIGURES: [&str; 4] = ["crash ", "power ", "faults ", "locks "];

struct Stage {
    name: &'static str,
    elapsed: Duration,
    log: PathBuf,
}

pub struct Report {
    directory: PathBuf,
    out: Box<dyn Write>,
    began: Instant,
    stages: Vec<Stage>,
    outcomes: Vec<Outcome>,
}

impl Report {
    /// Starts the report of a run, and deletes the logs of the previous one.
    pub fn for_run() -> Result<Self> {
        Self::new(PathBuf::from(LOGS), Box::new(io::stdout()))
    }

    /// Starts the report for `--list`. It keeps the last run's logs, and writes to stderr so that stdout has only the list.
    pub fn for_list() -> Result<Self> {
        Self::new(Path::new(LOGS).join("list"), Box::new(io::stderr()))
    }

    fn new(directory: PathBuf, out: Box<dyn Write>) -> Result<Self> {
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(directory.join("jobs"))?;
        Ok(Self { directory, out, began: Instant::now(), stages: Vec::new(), outcomes: Vec::new() })
    }

    pub fn say(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}")
    }

    /// Runs a stage. `work` writes the stage's output with [`Report::tee`].
    fn stage(&mut self, name: &'static str, work: impl FnOnce(&mut Self, &mut File) -> Result<bool>) -> Result<bool> {
        self.say(&format!("\n=== {name}"))?;
        let began = Instant::now();
        let log = self.log_of(name);
        let has_passed = work(self, &mut File::create(&log)?)?;
        let elapsed = began.elapsed();
        self.stages.push(Stage { name, elapsed, log });
        self.say(&format!("--- {name}: {} s", elapsed.as_secs()))?;
        Ok(has_passed)
    }

    fn tee(&mut self, log: &mut File, bytes: &[u8]) -> io::Result<()> {
        log.write_all(bytes)?;
        self.out.write_all(bytes)?;
        self.out.flush()
    }

    /// Runs a command as a stage. Returns whether it has succeeded.
    pub fn command(&mut self, name: &'static str, mut command: Command) -> Result<bool> {
        self.stage(name, |report, log| {
            let (mut reader, writer) = io::pipe()?;
            command.stdout(writer.try_clone()?).stderr(writer);
            let group = Group::spawn(command)?;
            let mut buffer = [0; 8192];
            while let length @ 1.. = reader.read(&mut buffer)? {
                report.tee(log, &buffer[..length])?;
            }
            Ok(group.wait()?.status.success())
        })
    }

    /// Like [`Report::command`], but also fails if a program prints no result. Cargo accepts a test that calls `exit(0)`,
    /// although the remaining tests don't run.
    pub fn cargo_test(&mut self, name: &'static str, mut command: Command) -> Result<bool> {
        command.env("CARGO_TERM_COLOR", "never").env("CARGO_TERM_QUIET", "false").env("CARGO_TERM_VERBOSE", "false");
        let mut has_passed = self.command(name, command)?;
        let path = self.log_of(name);
        let mut log = File::options().append(true).open(&path)?;
        let output = read(&path)?;
        let before_doctests = output.split("   Doc-tests ").next().unwrap_or_default();
        for program in before_doctests.split("     Running ").skip(1).filter(|text| !text.contains("\ntest result: ")) {
            let label = program.lines().next().unwrap_or_default();
            self.tee(&mut log, format!("\nerror: test failed: {label}, with no result\n").as_bytes())?;
            has_passed = false;
        }
        Ok(has_passed)
    }

    fn log_of(&self, stage: &str) -> PathBuf {
        self.directory.join(stage.replace(' ', "-") + ".log")
    }

    /// Runs tasks as a stage, and prints their output afterwards. Returns whether all have passed.
    pub fn tasks(&mut self, name: &'static str, tasks: &[Task<'_>], lanes: usize) -> Result<bool> {
        self.stage(name, |report, log| {
            let outcomes = lanes::run(tasks, lanes, &report.directory.join("jobs"))?;
            for outcome in &outcomes {
                report.tee(log, &fs::read(&outcome.output)?)?;
            }
            let have_passed = outcomes.iter().all(|outcome| outcome.has_passed);
            report.outcomes.extend(outcomes);
            Ok(have_passed)
        })
    }

    pub fn summary(&mut self, machine: &Machine) -> Result<()> {
        let mut lines = vec!["\n=== closing lines".to_owned()];
        for stage in &self.stages {
            lines.extend(read(&stage.log)?.lines().filter_map(closing_line).map(str::to_owned));
        }
        if !self.outcomes.is_empty() {
            lines.push(format!("\n=== seconds by test program, the slowest 20\n{}", Outcome::HEADING));
            self.outcomes.sort_by_key(|outcome| Reverse(outcome.elapsed));
            lines.extend(self.outcomes.iter().take(20).map(Outcome::row));
        }
        lines.push("\n=== seconds by stage".to_owned());
        lines.extend(self.stages.iter().map(|stage| format!("{:5} s  {}", stage.elapsed.as_secs(), stage.name)));
        lines.push(format!("{:5} s  in all", self.began.elapsed().as_secs()));
        let servers = machine.versions.clone() + &machine.advice();
        if !servers.is_empty() {
            lines.push(format!("\n=== servers\n{}", servers.trim_end()));
        }
        Ok(self.say(&lines.join("\n"))?)
    }

    pub fn failures(&mut self) -> Result<()> {
        let mut lines = vec!["\n=== failed tests".to_owned()];
        for stage in &self.stages {
            lines.extend(failures_in(&read(&stage.log)?, &stage.log));
        }
        Ok(self.say(&lines.join("\n"))?)
    }
}

fn read(log: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(log)?).into_owned())
}

/// Returns the part of a line that belongs in the summary, if there is one.
fn closing_line(line: &str) -> Option<&str> {
    let is_figures = |text: &&str| FIGURES.iter().any(|word| text.starts_with(word));
    if ["test result: ", "error[", "error:"].iter().any(|start| line.starts_with(start)) {
        return Some(line);
    }
    // If a test runs alone, its output begins on the line with its name.
    let after_name = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... "));
    Some(after_name.map_or(line, |(_, output)| output)).filter(is_figures)
}

/// Returns the failed tests of a log, each with its program and the first lines of its message.
fn failures_in(log: &str, path: &Path) -> Vec<String> {
    const MESSAGE_LINES: usize = 30;
    let mut shown = Vec::new();
    let mut program = "";
    // libtest prints `failures:` before the messages, and again before the list of names.
    let mut headings = 0;
    let mut message_lines = 0;
    for line in log.lines() {
        let trimmed = line.trim_start();
        if trimmed != line && (trimmed.starts_with("Running ") || trimmed.starts_with("Doc-tests ")) {
            program = trimmed;
            headings = 0;
        } else if line == "failures:" {
            headings += 1;
        } else if line.starts_with("test result: ") {
            headings = 0;
        } else if headings == 1 {
            if line.starts_with("---- ") {
                shown.push(format!("\n{program}"));
                message_lines = 0;
            }
            message_lines += 1;
            if message_lines <= MESSAGE_LINES {
                shown.push(line.to_owned());
            } else if message_lines == MESSAGE_LINES + 1 {
                shown.push(format!("[...] the rest is in {}", path.display()));
            }
        } else if line.starts_with("error: test failed")
            || line.starts_with("panic outside ")
            || (line.starts_with("  process did") && line.contains("signal: "))
        {
            shown.push(line.to_owned());
        }
    }
    shown
}
