//! Checks that every statement in the contract has a test, and that every numbered test refers to a statement.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::ExitCode;

use kvdb::Capabilities;
use kvdb::contract::TEXT as CONTRACT;

use crate::harness::tables;
use crate::harness::tags::Tag;
use crate::stores::UNITS;

/// The number at the beginning of a text, such as `3.10`.
pub(crate) fn number(text: &str) -> Option<(u32, u32)> {
    let (chapter, statement) = text.split(' ').next()?.split_once('.')?;
    Some((chapter.parse().ok()?, statement.parse().ok()?))
}

/// A test's name without its store, and the store if it has one.
pub(crate) fn name_and_store(name: &str) -> (&str, &str) {
    name.strip_suffix(']').and_then(|name| name.rsplit_once(" [")).unwrap_or((name, ""))
}

/// Prints each statement with the tests that prove it, and the stores that they run on.
pub fn print(tests: &[libtest_mimic::Trial]) -> ExitCode {
    let mut proofs: BTreeMap<(u32, u32), BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for test in tests.iter().filter(|test| !test.has_ignored_flag()) {
        let (name, store) = name_and_store(test.name());
        if let Some(statement) = number(name) {
            proofs.entry(statement).or_default().entry(name).or_default().push(store);
        }
    }
    let mut text = String::new();
    for line in CONTRACT.lines() {
        let Some(statement) = number(line) else { continue };
        text.push_str(&format!("{line}\n"));
        for (name, stores) in proofs.remove(&statement).unwrap_or_default() {
            text.push_str(&format!("    {name} [{}]\n", stores.join(", ")));
        }
    }
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// The test that compares the contract with the names of all tests. `names` are those that the caller has collected.
#[must_use]
pub fn test(mut names: Vec<String>) -> libtest_mimic::Trial {
    libtest_mimic::Trial::test("contract: each statement has a test, each test a statement", move || {
        check_tables();
        // Also those that do not run because the stores are narrowed.
        names.extend(kvdb_testsuite::tests().chain(tables::tests(tables::ALL)).map(|test| test.name.to_owned()));
        names.extend(UNITS.iter().flat_map(|unit| (unit.own_tests)()).map(|test| test.name().to_owned()));
        // Only the module of etcd has the tests of chapter 11.
        let is_built = |line: &&str| cfg!(feature = "etcd") || !line.starts_with("11.");
        let contract = CONTRACT.lines().filter(is_built).collect::<Vec<_>>().join("\n");
        compare(&contract, &names).map_err(libtest_mimic::Failed::from)
    })
}

/// The tests of the comparison itself, on a small contract.
pub fn own_tests() -> impl Iterator<Item = libtest_mimic::Trial> {
    let tests: [(&str, fn()); 3] = [
        ("contract: a statement needs a test", a_statement_needs_a_test),
        ("contract: a test needs a statement", a_test_needs_a_statement),
        ("contract: a statement hidden in another line is missed", a_statement_hidden_in_another_line_is_missed),
    ];
    tests.into_iter().map(|(name, body)| {
        libtest_mimic::Trial::test(name, move || {
            body();
            Ok(())
        })
    })
}

/// Checks the tables of all tests: names are unique, and for each needed capability there is a test of a store without it.
fn check_tables() {
    let all: Vec<_> = kvdb_testsuite::tests().chain(tables::tests(tables::ALL)).collect();
    let tested = all.iter().map(|test| test.lacks).fold(Capabilities::empty(), Capabilities::union);
    // No call needs these capabilities, so there is nothing to refuse.
    let without_call = Capabilities::DURABLE | Capabilities::SHARED | Capabilities::SHARED_LEASES;
    let everywhere: BTreeSet<_> = tables::tests(tables::ON_EVERY_STORE).map(|test| test.number()).collect();
    for test in tables::tests(tables::ALL).filter(|test| test.number().is_some()) {
        assert!(everywhere.contains(&test.number()), "no test of this rule runs on every store: {}", test.name);
    }
    let mut seen = BTreeSet::new();
    for test in all {
        let is_real =
            || kvdb_testsuite::tests().chain(tables::tests(tables::FOR_ITS_KIND)).any(|real| real.name == test.name);
        let is_simulated = !Tag::NeedsThreads.is_on(test) && !Tag::NotSimulated.is_on(test);
        assert!(is_simulated || is_real(), "neither the simulator nor a real store runs {}", test.name);
        assert!(seen.insert(test.name), "twice: {}", test.name);
        let untested = test.needs - tested - without_call;
        assert!(untested.is_empty(), "{} needs {untested}, and no test runs without it", test.name);
    }
}

fn compare(contract: &str, names: &[String]) -> Result<(), String> {
    let mut statements = BTreeSet::new();
    for (chapter, statement) in contract.lines().filter_map(number) {
        if !statements.insert((chapter, statement)) {
            return Err(format!("the contract has two statements {chapter}.{statement}"));
        }
    }
    // Several statements on one line would hide all but the first.
    for chapter in statements.iter().map(|(chapter, _)| *chapter).collect::<BTreeSet<_>>() {
        let count = statements.iter().filter(|(of, _)| *of == chapter).count();
        let last = statements.iter().filter(|(of, _)| *of == chapter).map(|(_, statement)| *statement).max();
        if last != u32::try_from(count).ok() {
            return Err(format!("chapter {chapter} has {count} statements, the last is {last:?}: one is missing"));
        }
    }
    let proved: BTreeSet<(u32, u32)> = names.iter().filter_map(|name| number(name)).collect();
    let unproved: Vec<String> =
        statements.difference(&proved).map(|(chapter, statement)| format!("{chapter}.{statement}")).collect();
    if !unproved.is_empty() {
        return Err(format!("statements without a test: {}", unproved.join(", ")));
    }
    match names.iter().find(|name| number(name).is_some_and(|number| !statements.contains(&number))) {
        Some(name) => Err(format!("a test without a statement: {name}")),
        None => Ok(()),
    }
}

const SMALL: &str = "# Title\n\n1.1 One. See 2.9 there.\n\n1.2 Two.\n";

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn a_statement_needs_a_test() {
    assert_eq!(compare(SMALL, &names(&["1.1 a", "1.2 b", "property c"])), Ok(()));
    let error = compare(SMALL, &names(&["1.1 a"])).unwrap_err();
    assert!(error.contains("1.2"), "{error}");
}

fn a_test_needs_a_statement() {
    let error = compare(SMALL, &names(&["1.1 a", "1.2 b", "1.3 c"])).unwrap_err();
    assert!(error.contains("1.3 c"), "{error}");
}

fn a_statement_hidden_in_another_line_is_missed() {
    let error = compare("1.1 One. 1.2 Two.\n1.3 Three.\n", &[]).unwrap_err();
    assert!(error.contains("one is missing"), "{error}");
}
