//! The manual's table of absolute rates.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::Scope;
use crate::pairs::Measured;
use crate::rows::Failure;

/// The table, with the `what` of a pair in braces in place of its rate.
const TEMPLATE: &str = include_str!("rates.md");
/// The start of the table, by which it is found on the manual's page.
const START: &str = "| store | syncs to disk |";

/// Returns whether the table has the rate of the pairs with this `what`.
pub(super) fn shows(what: &str) -> bool {
    TEMPLATE.contains(&format!("{{{what}}}"))
}

/// Replaces the table on the manual's page. If the page doesn't exist, it is created with only the table.
pub(super) fn write(page: &Path, pairs: &[Measured], scope: Scope) -> Result<(), Failure> {
    let text = match fs::read_to_string(page) {
        Err(error) if error.kind() == ErrorKind::NotFound => TEMPLATE.to_owned(),
        text => text?,
    };
    let kept = if scope == Scope::Rows { published(&text) } else { HashMap::new() };
    let measured = |what: &str| pairs.iter().find(|pair| pair.what == what).map(|pair| pair.ours.median);
    let table = table(|what| measured(what).or_else(|| kept.get(what).copied()));
    let text = replace(&text, &table).ok_or_else(|| format!("{} has no table of rates to replace", page.display()))?;
    Ok(fs::write(page, text)?)
}

/// Reads the rates back from the table on the manual's page.
fn published(page: &str) -> HashMap<&'static str, f64> {
    let mut rates = HashMap::new();
    for template in TEMPLATE.lines() {
        let mut parts = template.split('{');
        let start = parts.next().unwrap_or_default();
        let mut rest = page.lines().find_map(|line| line.strip_prefix(start)).unwrap_or_default();
        for (what, separator) in parts.filter_map(|part| part.split_once('}')) {
            let Some((rate, after)) = rest.split_once(separator) else { break };
            if let Ok(rate) = rate.replace(',', "").parse() {
                rates.insert(what, rate);
            }
            rest = after;
        }
    }
    rates
}

fn table(rate_of: impl Fn(&str) -> Option<f64>) -> String {
    let fill = |part: &str| match part.split_once('}') {
        Some((what, rest)) => rate_of(what).map_or_else(|| "not measured".to_owned(), rounded) + rest,
        None => part.to_owned(),
    };
    TEMPLATE.split('{').map(fill).collect()
}

fn replace(page: &str, table: &str) -> Option<String> {
    let (before, from_table) = page.split_at(page.find(START)?);
    let after: String = from_table.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
    Some(format!("{before}{table}{after}"))
}

/// Rounds to two significant digits, and separates the thousands.
fn rounded(rate: f64) -> String {
    let step = 10_f64.powf((rate.log10().floor() - 1.0).max(0.0));
    let mut text = format!("{:.0}", (rate / step).round() * step);
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_two_significant_digits() {
        let rates = [0.0, 7.4, 347.0, 996.0, 26_138.0, 965_860.0, 1_249_000.0];
        assert_eq!(rates.map(rounded), ["0", "7", "350", "1,000", "26,000", "970,000", "1,200,000"]);
    }

    #[test]
    fn the_published_rates_are_read_back() {
        let written = table(|what| (what != "etcd put, 128 tasks").then_some(what.len() as f64 * 1e3));
        let rates = published(&written);
        assert_eq!(table(|what| rates.get(what).copied()), written);
    }

    #[test]
    fn only_the_table_of_rates_changes() {
        let page = |table: &str| format!("# Title\n\n{table}\nText.\n\n| another | table |\n");
        let new = table(|what| (what == "etcd put, 1 task").then_some(3775.0));
        assert!(new.contains("\n| etcd | no | 3,800 | not measured | not measured |\n"), "{new}");
        assert_eq!(replace(&page(&table(|_| Some(1.0))), &new), Some(page(&new)));
        assert_eq!(replace(&page(""), &new), None);
    }
}
