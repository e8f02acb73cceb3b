//! Chooses the packages and features that a run builds, and asks cargo for the test programs.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use cargo_metadata::{Message, MetadataCommand, Package};

use crate::programs::{Declaration, Program};
use crate::shell::{Shell, output};
use crate::stores::Stores;

/// Returns cargo's arguments for testing the stores in `tested`. If the user has named stores, as little as possible is built.
pub fn packages(stores: &Stores, tested: &[String], are_named: bool, is_linux: bool) -> Vec<String> {
    let is_tested = |store: &&str| tested.iter().any(|name| name == store);
    let mut excluded = Vec::new();
    if are_named || !is_linux {
        // These are about other stores, and the tests that start servers need Linux.
        excluded.extend(["servers", "compat"]);
        excluded.extend(stores.on_servers().filter(|store| !is_tested(store)));
    }
    if are_named {
        excluded.push("bench");
    }
    let mut arguments = vec!["--workspace".to_owned()];
    arguments.extend(excluded.iter().flat_map(|name| ["--exclude".to_owned(), format!("kvdb-{name}")]));
    if are_named {
        let features: Vec<String> =
            stores.on_servers().filter(is_tested).map(|store| format!("kvdb-tests/{store}")).collect();
        arguments.extend(["--no-default-features".to_owned(), format!("--features={}", features.join(","))]);
        if features.is_empty() {
            arguments.extend(["--exclude", "kvdb-net"].map(str::to_owned));
        }
    }
    arguments
}

/// Returns the test programs of these packages, and builds them if necessary.
pub fn programs(shell: &Shell, packages: &[String], stores: &Stores) -> Result<Vec<Program>> {
    let metadata = MetadataCommand::new().cargo_path("cargo").no_deps().exec()?;
    let messages =
        output(shell.command("cargo").arg("test").args(packages).args(["--no-run", "--message-format=json"]))?;
    let mut programs = Vec::new();
    for message in Message::parse_stream(messages.as_bytes()) {
        let Message::CompilerArtifact(artifact) = message? else { continue };
        let Some(executable) = artifact.executable.filter(|_| artifact.profile.test) else { continue };
        let package = metadata.packages.iter().find(|package| package.id == artifact.package_id);
        let package = package.context("cargo has built a test outside the workspace")?;
        let directory = package.manifest_path.parent().context("a manifest has no directory")?;
        let target = artifact.target;
        let mut program = Program {
            label: format!("{} {}", directory.strip_prefix(&metadata.workspace_root)?, target.name),
            directory: directory.into(),
            executable: executable.into(),
            in_cargo_test: Vec::new(),
            declaration: declarations(package)?.remove(&target.name).unwrap_or_default(),
            marked: Vec::new(),
        };
        program.read_marks(shell, stores)?;
        programs.push(program);
    }
    programs.sort_by(|one, other| one.label.cmp(&other.label));
    Ok(programs)
}

/// Reads a package's `[package.metadata.test-programs]` table.
fn declarations(package: &Package) -> Result<BTreeMap<String, Declaration>> {
    let Some(table) = package.metadata.get("test-programs") else { return Ok(BTreeMap::new()) };
    let place = format!("`test-programs` in {}", package.manifest_path);
    let declarations: BTreeMap<String, Declaration> = serde_json::from_value(table.clone()).context(place.clone())?;
    for name in declarations.keys() {
        ensure!(package.targets.iter().any(|target| target.name == *name), "{place}: no program is called `{name}`");
    }
    Ok(declarations)
}
