//! Compares the failures with `exceptions.txt`, which describes its own format.

use crate::Outcome;

/// Returns a message for each failure that is not listed, and for each exception that is stale or has no upgrade step.
pub(crate) fn problems(exceptions: &str, outcomes: &[Outcome]) -> Vec<String> {
    let lines = Vec::from_iter(exceptions.lines().map(str::trim).filter(|line| !line.starts_with('#')));
    let mut problems = Vec::new();
    let mut listed = Vec::new();
    for paragraph in lines.split(|line| line.is_empty()) {
        let [name, step @ ..] = paragraph else { continue };
        listed.push(*name);
        let matching = Vec::from_iter(outcomes.iter().filter(|outcome| outcome.name == *name));
        if matching.is_empty() {
            problems.push(format!("the exception `{name}` matches nothing in the manual: correct or remove it"));
        } else if matching.iter().all(|outcome| outcome.error.is_none()) {
            problems.push(format!("the exception `{name}` does not fail: remove it"));
        } else if step.is_empty() {
            problems.push(format!("the exception `{name}` has no upgrade step: add one on the next line"));
        }
    }
    for outcome in outcomes.iter().filter(|outcome| !listed.contains(&outcome.name.as_str())) {
        problems.extend(outcome.error.iter().map(|error| format!("`{}` fails:\n{error}", outcome.name)));
    }
    problems
}

#[test]
fn only_a_failure_with_an_upgrade_step_is_excused() {
    let outcomes = [
        Outcome { name: "kvdb old".to_owned(), error: Some("unknown".to_owned()) },
        Outcome { name: "kvdb ls".to_owned(), error: None },
    ];
    let excused = "# A comment.\n\nkvdb old\nUse `kvdb new`.\n";
    assert_eq!(problems(excused, &outcomes), Vec::<String>::new());
    for (exceptions, expected) in [
        ("", "`kvdb old` fails:\nunknown"),
        ("kvdb old", "has no upgrade step"),
        (&format!("{excused}\nkvdb ls\nA step."), "`kvdb ls` does not fail"),
        (&format!("{excused}\nkvdb other\nA step."), "`kvdb other` matches nothing"),
    ] {
        let found = problems(exceptions, &outcomes);
        assert!(matches!(&found[..], [only] if only.contains(expected)), "{exceptions}: {found:?}");
    }
}
