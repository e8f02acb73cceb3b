//! Runs or lists the tests of the gate or of the soak.

use std::io::{self, Write as _};
use std::num::NonZeroUsize;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::arguments::Suite;
use crate::cargo;
use crate::lanes::{NO_SERVERS, Task};
use crate::machine::{FETCH, Machine};
use crate::marks::{Need, Run};
use crate::programs::Program;
use crate::report::Report;
use crate::selection::{self, Scope};
use crate::shell::{self, Shell, variable};
use crate::stores::Stores;

struct Runner<'a> {
    suite: &'a Suite,
    stores: &'a Stores,
    shell: Shell,
    machine: Machine,
    report: Report,
    /// The stores that were asked for and whose servers are available.
    tested: Vec<String>,
}

pub fn run(suite: &Suite, shell: Shell, stores: &Stores) -> Result<ExitCode> {
    shell::end_groups_on_signals()?;
    let machine = Machine::inspect(&shell)?;
    let report = if suite.list { Report::for_list() } else { Report::for_run() }?;
    Runner { suite, stores, shell, machine, report, tested: Vec::new() }.run()
}

impl Runner<'_> {
    fn run(mut self) -> Result<ExitCode> {
        if self.suite.is_soak {
            self.report.say(&self.shell.start_soak())?;
        }
        self.provide_servers()?;
        if self.tested.is_empty() || self.machine.lacks_what_is_required() {
            return self.abort("servers");
        }
        let scope = self.configure();
        let packages = cargo::packages(self.stores, &self.tested, !self.suite.has_all_stores(), self.machine.is_linux);
        if let Some(stage) = self.build(&packages)? {
            return self.abort(stage);
        }
        let programs = self.programs(&packages)?;
        for need in selection::unmet_needs(&programs, self.runs(), &scope) {
            self.machine.check_privilege(need);
        }
        if self.machine.lacks_what_is_required() {
            return self.abort("privileges");
        }
        let skipped = selection::skipped_tests(&programs, self.runs(), &scope);
        if !skipped.is_empty() {
            self.report.say(&format!("\n=== skipped tests\n{}", skipped.join("\n")))?;
        }
        let tasks = self.select(&programs, &scope)?;
        if self.suite.list {
            return self.list(&programs, &tasks).map(|()| ExitCode::SUCCESS);
        }
        let has_passed = self.test(tasks, &packages)?;
        self.conclude(has_passed, &scope)
    }

    fn provide_servers(&mut self) -> Result<()> {
        let named = &self.suite.stores;
        if !named.is_empty() {
            self.report
                .say(&format!("narrowed to: {} (the other stores and the doctests are left out)", named.join(" ")))?;
        }
        self.report.say("\n=== servers")?;
        for store in self.stores.all().iter().filter(|store| named.is_empty() || named.contains(&store.name)) {
            if self.machine.provide(&self.shell, store)? {
                self.tested.push(store.name.clone());
            }
        }
        if self.machine.lacks_flock(&self.shell) {
            self.report.say("warning: some tests of the CLI will fail without `flock`. Install util-linux.")?;
        }
        self.machine.check_system();
        if named.is_empty() {
            self.machine.check_privilege(&Need::Root);
        }
        if named.is_empty() || self.is_tested("redb") {
            self.machine.check_privilege(&Need::Unshare);
        }
        Ok(self.report.say((self.machine.versions.clone() + &self.machine.advice()).trim_end())?)
    }

    fn is_tested(&self, store: &str) -> bool {
        self.tested.iter().any(|name| name == store)
    }

    /// Tells the test programs which stores to test, and returns the matching scope.
    fn configure(&mut self) -> Scope {
        let is_narrowed = !self.suite.has_all_stores() || self.tested.len() < self.stores.all().len();
        if is_narrowed {
            self.shell.set("KVDB_TEST_STORES", self.tested.join(","));
        }
        self.shell.set("KVDB_TEST_SKIPPED", self.machine.skipped_names().join(","));
        if !self.suite.has_all_stores() && !self.stores.on_servers().any(|store| self.is_tested(store)) {
            // No server competes for the processors, and most tests of the CLI wait.
            self.shell.set_default("RUST_TEST_THREADS", 6);
        }
        Scope {
            stores: (!self.suite.has_all_stores()).then(|| self.tested.clone()),
            missing: self.machine.missing.clone(),
            filter: self.suite.filter.clone(),
        }
    }

    /// Builds everything first, so that nothing compiles beside the tests on the real clock. Returns the stage that has
    /// failed, if any.
    fn build(&mut self, packages: &[String]) -> Result<Option<&'static str>> {
        let mut stages = Vec::new();
        if variable("PROTOC").is_none() && (self.suite.has_all_stores() || self.is_tested("etcd")) {
            let mut fetch = self.shell.command(FETCH);
            fetch.arg("protoc");
            stages.push(("protoc", fetch));
        }
        if self.suite.is_whole_gate() {
            stages.push(("quick build", self.cargo("test", &[], &["--no-run"])));
        }
        stages.push(("build", self.cargo("test", packages, &["--no-run"])));
        // `cargo test` builds only the tests of this example, and other tests run the program.
        stages.push(("example service", self.cargo("build", packages, &["--example", "service"])));
        for (name, command) in stages {
            if !self.report.command(name, command)? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Returns the test programs, each with the tests that the `cargo test` stage covers.
    fn programs(&self, packages: &[String]) -> Result<Vec<Program>> {
        let shell = self.fresh_clone()?;
        let quick = if self.suite.is_whole_gate() { cargo::programs(&shell, &[], self.stores)? } else { Vec::new() };
        let mut programs = cargo::programs(&self.shell, packages, self.stores)?;
        for program in &mut programs {
            if let Some(same) = quick.iter().find(|other| other.label == program.label) {
                program.in_cargo_test = same.tests(&shell, &[])?;
            }
        }
        Ok(programs)
    }

    fn cargo(&self, verb: &str, packages: &[String], arguments: &[&str]) -> Command {
        let mut command = self.shell.command("cargo");
        command.arg(verb).args(packages).args(arguments);
        command
    }

    fn runs(&self) -> &'static [Run] {
        if self.suite.is_soak { &Run::SOAK } else { &[Run::Gate] }
    }

    /// Returns the tasks that have tests. Fails if there are none.
    fn select<'a>(&self, programs: &'a [Program], scope: &Scope) -> Result<Vec<Task<'a>>> {
        let mut tasks: Vec<Task<'a>> = Vec::new();
        for &run in self.runs() {
            let first = tasks.len();
            for job in selection::jobs(programs, run, scope) {
                let task = Task::new(job, run, &self.shell)?;
                if !task.tests()?.is_empty() {
                    tasks.push(task);
                }
            }
            // Only marked tests run in the phase of the floods.
            let is_exempt = scope.filter.is_some() || run == Run::SoakFloods;
            let has_required = tasks[first..].iter().any(|task| task.job.program.declaration.required);
            ensure!(has_required || is_exempt, "the run `{run}` has no tests of the conformance suite");
        }
        ensure!(
            !tasks.is_empty(),
            "no test is selected; `./test --list` and `./test --list soak` show the tests of each run"
        );
        Ok(tasks)
    }

    /// Returns the environment of plain `cargo test` in a fresh clone.
    fn fresh_clone(&self) -> Result<Shell> {
        let mut shell = self.shell.clone();
        shell.unset("KVDB_TEST_STORES");
        shell.set("KVDB_SERVERS_DIR", std::path::absolute(NO_SERVERS)?.display());
        Ok(shell)
    }

    /// Returns the stores on which the soak runs the last release beside this code.
    /// The memory store is left out, because two processes can't share it.
    fn upgraded_stores(&self) -> Vec<&str> {
        let has_upgrade = self.suite.is_soak && self.suite.filter.is_none();
        self.tested.iter().map(String::as_str).filter(|store| has_upgrade && *store != "memory").collect()
    }

    fn list(&self, programs: &[Program], tasks: &[Task<'_>]) -> Result<()> {
        let mut lines = Vec::new();
        for program in programs {
            lines.extend(program.in_cargo_test.iter().map(|test| format!("cargo test\t{}\t{test}\n", program.label)));
        }
        for task in tasks {
            lines
                .extend(task.tests()?.iter().map(|test| format!("{}\t{}\t{test}\n", task.run, task.job.program.label)));
        }
        if self.suite.is_whole_gate() {
            lines.push("gate\tdoctests\tall\n".to_owned());
        }
        lines.extend(self.upgraded_stores().iter().map(|store| format!("soak-upgrade\ttests/upgrade\t{store}\n")));
        match io::stdout().write_all(lines.concat().as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Runs all stages, even after one has failed. Returns whether all have passed.
    fn test(&mut self, mut tasks: Vec<Task<'_>>, packages: &[String]) -> Result<bool> {
        let mut has_passed = true;
        if self.suite.is_whole_gate() {
            let mut command = self.fresh_clone()?.command("cargo");
            command.args(["test", "--no-fail-fast"]);
            has_passed &= self.report.cargo_test("cargo test", command)?;
            // That build has replaced `target/debug/kvdb` with a CLI that lacks the stores on servers. This compiles nothing.
            shell::output(&mut self.cargo("test", packages, &["--no-run"]))?;
        }
        for &run in self.runs() {
            let tasks: Vec<Task<'_>> = tasks.extract_if(.., |task| task.run == run).collect();
            let lanes = self.suite.lanes.map_or(default_lanes(run), NonZeroUsize::get);
            has_passed &= self.report.tasks(run.phase().unwrap_or("tests"), &tasks, lanes)?;
        }
        if self.suite.is_whole_gate() {
            has_passed &=
                self.report.command("doctests", self.cargo("test", packages, &["--no-fail-fast", "--doc"]))?;
        }
        if !self.upgraded_stores().is_empty() {
            let mut command = self.shell.command("tests/upgrade/run");
            command.args(self.upgraded_stores());
            has_passed &= self.report.command("upgrade", command)?;
        }
        Ok(has_passed)
    }

    fn abort(mut self, stage: &str) -> Result<ExitCode> {
        self.report.summary(&self.machine)?;
        self.report.say(&format!("FAILED: {stage}"))?;
        Ok(ExitCode::FAILURE)
    }

    fn conclude(mut self, has_passed: bool, scope: &Scope) -> Result<ExitCode> {
        self.report.summary(&self.machine)?;
        let named = self.suite.stores.iter().map(String::as_str);
        let without_server: Vec<&str> = named.filter(|store| !self.is_tested(store)).collect();
        let skipped = self.machine.skipped_names();
        let verdict = if !has_passed {
            self.report.failures()?;
            let seed = self.shell.get("KVDB_SEED").filter(|_| self.suite.is_soak);
            format!("\nFAILED: tests{}", seed.map(|seed| format!(", with KVDB_SEED={seed}")).unwrap_or_default())
        } else if !without_server.is_empty() {
            format!("FAILED: no server for {}; the other tests passed", without_server.join(" "))
        } else if !skipped.is_empty() {
            format!("passed on {}; SKIPPED the tests that need: {}", self.tested.join(" "), skipped.join(", "))
        } else if let Some(stores) =
            scope.stores.as_ref().map(|stores| stores.join(",")).or(variable("KVDB_TEST_STORES"))
        {
            format!("all green on {stores} only")
        } else {
            "all green".to_owned()
        };
        self.report.say(&verdict)?;
        Ok(if has_passed && without_server.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn default_lanes(run: Run) -> usize {
    match run {
        Run::SoakTiming => 3,
        // Most floods keep locks or sessions alive, and more of them would starve each other.
        Run::SoakFloods => 2,
        Run::Gate | Run::SoakLoad | Run::Manual => 4,
    }
}
