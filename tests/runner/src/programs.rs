//! A test program, with what it and its tests declare about their runs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::marks::{Mark, Run};
use crate::shell::{Shell, output};
use crate::stores::Stores;

#[derive(Debug, Default)]
pub struct Program {
    /// The package's directory and the program's name, such as `backends/etcd etcd`.
    pub label: String,
    pub directory: PathBuf,
    pub executable: PathBuf,
    /// The tests that this run's `cargo test` stage covers. That build has fewer features, so it can lack some tests.
    pub in_cargo_test: Vec<String>,
    pub declaration: Declaration,
    pub marked: Vec<MarkedTest>,
}

/// A program's entry in the `[package.metadata.test-programs]` table of its manifest.
#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Declaration {
    /// The runs of the tests that have no mark.
    pub runs: Vec<Run>,
    /// Whether the program generates its tests. It then has no marks: it selects its tests by the `KVDB_TEST_*`
    /// variables, and may start servers.
    pub own_harness: bool,
    /// Whether a run without this program's tests fails, unless the user has given a name to select.
    pub required: bool,
    /// If some of the program's tests check more with all features, lists the suffixes of the other tests' names. The gate
    /// skips only those after `cargo test`.
    pub cargo_test_has: Vec<String>,
    /// Set if the soak repeats the tests with more seeds.
    pub seeds: Option<Seeds>,
}

impl Default for Declaration {
    fn default() -> Self {
        Self { runs: vec![Run::Gate], own_harness: false, required: false, cargo_test_has: Vec::new(), seeds: None }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Seeds {
    /// `KVDB_SEEDS` seeds, starting at the soak's own.
    Fresh,
    /// `KVDB_SEEDS` seeds, starting at a fixed one. `KVDB_SEED` is unset, because the program would run only that seed.
    Fixed,
    /// Like `Fixed`, but only a twentieth as many.
    FewFixed,
}

#[derive(Debug)]
pub struct MarkedTest {
    pub name: String,
    pub mark: Mark,
}

impl Program {
    /// Prepares a command that runs `executable` in the package's directory, as cargo does.
    pub fn in_package(&self, mut command: Command) -> Command {
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command
    }

    fn output(&self, shell: &Shell, arguments: &[&str]) -> Result<String> {
        output(self.in_package(shell.command(&self.executable)).args(arguments))
    }

    /// Returns the names of the tests that the program runs with these arguments.
    pub fn tests(&self, shell: &Shell, arguments: &[String]) -> Result<Vec<String>> {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut tests = self.list(shell, &arguments)?;
        if !arguments.contains(&"--ignored") {
            let ignored = self.list(shell, &["--ignored"])?;
            tests.retain(|test| !ignored.contains(test));
        }
        Ok(tests)
    }

    fn list(&self, shell: &Shell, arguments: &[&str]) -> Result<Vec<String>> {
        let listing = self.output(shell, &[&["--list"], arguments].concat())?;
        Ok(listing.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Reads the mark of every ignored test. Fails if one has no valid mark, because no run would have that test.
    pub fn read_marks(&mut self, shell: &Shell, stores: &Stores) -> Result<()> {
        if self.declaration.own_harness {
            return Ok(());
        }
        // With `--bench`, libtest runs no test, and prints lines such as `test NAME - should panic ... ignored, REASON`.
        let printed = self.output(shell, &["--bench"])?;
        let reasons: BTreeMap<&str, &str> = printed
            .lines()
            .filter_map(|line| {
                Some((line.strip_prefix("test ")?.split(' ').next()?, line.split_once("... ignored, ")?.1))
            })
            .collect();
        for name in self.list(shell, &["--ignored"])? {
            let reason = reasons.get(name.as_str()).copied().unwrap_or_default();
            let mark = Mark::parse(reason, stores)
                .with_context(|| format!("the test `{name}` of {} has the invalid mark {reason:?}", self.label))?;
            self.marked.push(MarkedTest { name, mark });
        }
        Ok(())
    }
}
