//! Checks that each rule of the contract has a case on each store that supports it: in the gate for a server, and in
//! `cargo test` for memory and the file.

use std::collections::BTreeSet;

use kvdb::Capabilities;
use libtest_mimic::Trial;

use crate::harness::statements::name_and_store;
use crate::harness::tables;
use crate::harness::tiers::tier_of;
use crate::{Tier, Unit};

/// Returns the check for each of these stores.
#[must_use]
pub fn tests(units: &[&'static Unit], cases: &[Trial]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for &unit in units {
        let tier = if unit.servers().is_some() { Tier::Gate } else { Tier::Quick };
        let is_run = |case: &&Trial| {
            name_and_store(case.name()).1 == unit.factory.name && !case.has_ignored_flag() && tier_of(case) <= tier
        };
        let mut names: Vec<String> = cases.iter().filter(is_run).map(|case| case.name().to_owned()).collect();
        tests.push(Trial::test(format!("coverage: each rule that {} supports has a case", unit.name), move || {
            let missing = uncovered(unit, &names);
            if !missing.is_empty() {
                return Err(format!("the tier {tier:?} has no case of {}", missing.join(", ")).into());
            }
            // The control: a case that only shows a refusal does not count.
            names.retain(|name| !name.starts_with("8.1 "));
            names.push("8.1 unsupported: locks without leases".to_owned());
            assert_eq!(uncovered(unit, &names), ["8.1"]);
            Ok(())
        }));
    }
    tests
}

/// Returns the rules that the store supports, and that none of the named cases proves.
fn uncovered(unit: &Unit, names: &[String]) -> Vec<&'static str> {
    // Rule 7.9 is about a missing capability.
    let proofs = names.iter().filter(|name| !name.contains(" unsupported: ") || name.starts_with("7.9 "));
    let proved: BTreeSet<&str> = proofs.flat_map(|name| rules_at_start(name)).collect();
    let rules = kvdb::contract::TEXT.lines().filter_map(|line| rules_at_start(line).next());
    rules.filter(|rule| supports(unit, rule) && !proved.contains(rule)).collect()
}

/// Returns the numbers with which a text begins, such as `13.25` and `13.24`.
fn rules_at_start(text: &str) -> impl Iterator<Item = &str> {
    text.split(' ').take_while(|word| crate::harness::statements::number(word).is_some())
}

fn supports(unit: &Unit, rule: &str) -> bool {
    let has = |needed| unit.factory.capabilities.contains(needed);
    match rule {
        // Only the file keeps the deadlines of leases over a restart.
        "6.8" => unit.name == "redb",
        "8.12" => has(Capabilities::ETCD_LOCKS),
        "8.13" => has(Capabilities::PORTWORX_LOCKS),
        // These are about names and registries, and do not depend on the store.
        "13.6" | "13.12" => unit.name == "memory",
        "13.19" | "13.20" => unit.go_name.is_some(),
        _ if rule.starts_with("11.") => has(Capabilities::USERS | Capabilities::MEMBERS),
        // A store lacks a rule if each test of the rule needs a capability that the store lacks.
        _ => {
            let all = kvdb_testsuite::tests().chain(tables::tests(tables::ALL));
            let tests: Vec<_> = all.filter(|test| test.number() == Some(rule) && test.lacks.is_empty()).collect();
            tests.is_empty() || tests.iter().any(|test| has(test.needs))
        }
    }
}
