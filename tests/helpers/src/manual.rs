//! Varies the manual's shell blocks, to test the slips that a reader can make.

use std::collections::BTreeSet;

/// Returns one script for each upper-case variable that a shell block of the manual reads. It unsets that variable, and then
/// runs the block.
#[must_use]
pub fn without_each_variable(block: &str) -> Vec<String> {
    let after_dollars =
        block.split('$').skip(1).map(|rest| rest.trim_start_matches('{').trim_start_matches("(printenv "));
    let names = after_dollars.filter_map(|rest| rest.split(|c: char| !c.is_ascii_uppercase() && c != '_').next());
    let names: BTreeSet<_> = names.filter(|name| !name.is_empty()).collect();
    names.iter().map(|name| format!("unset {name}\n{block}")).collect()
}
