//! Decides which jobs a run has. This module does no I/O.

use crate::marks::{Mark, Need, Run};
use crate::programs::{Program, Seeds};

/// What a run tests, and what the machine lacks.
#[derive(Debug, Default)]
pub struct Scope {
    /// The stores that the user has named, or `None` for all of them.
    pub stores: Option<Vec<String>>,
    pub missing: Vec<Need>,
    /// A text that each test's name must contain.
    pub filter: Option<String>,
}

/// One execution of a test program.
#[derive(Debug)]
pub struct Job<'a> {
    pub program: &'a Program,
    pub kind: Kind,
    pub arguments: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// The program selects its own tests.
    OwnHarness,
    /// The tests whose marks match the run.
    Marked,
    /// The tests without a mark. They get no servers, as in a fresh clone.
    Unmarked,
    /// The tests without a mark, with more seeds than in the gate.
    MoreSeeds(Seeds),
}

impl Job<'_> {
    pub fn label(&self) -> String {
        let suffix = if matches!(self.kind, Kind::Marked) { ", ignored tests" } else { "" };
        format!("{}{suffix}", self.program.label)
    }
}

/// Returns the jobs of a run. The long ones come first, so that the lanes end at about the same time.
pub fn jobs<'a>(programs: &'a [Program], run: Run, scope: &Scope) -> Vec<Job<'a>> {
    let of_program = |program| [marked(program, run, scope), unmarked(program, run, scope)];
    let mut jobs: Vec<Job<'a>> = programs.iter().flat_map(of_program).flatten().collect();
    jobs.sort_by_key(|job| match job.kind {
        Kind::OwnHarness => 0,
        Kind::Marked => 1,
        Kind::Unmarked | Kind::MoreSeeds(_) => 2,
    });
    jobs
}

pub fn marked<'a>(program: &'a Program, run: Run, scope: &Scope) -> Option<Job<'a>> {
    let mut arguments = vec!["--ignored".to_owned(), "--exact".to_owned()];
    let tests = program.marked.iter().filter(|test| {
        test.mark.run == run
            && scope.allows(&test.mark)
            && test.name.contains(scope.filter.as_deref().unwrap_or_default())
    });
    let names: Vec<String> = tests.map(|test| test.name.clone()).collect();
    if names.is_empty() {
        return None;
    }
    arguments.extend(names);
    if run == Run::SoakFloods {
        arguments.push("--test-threads=1".to_owned());
    }
    Some(Job { program, kind: Kind::Marked, arguments })
}

fn unmarked<'a>(program: &'a Program, run: Run, scope: &Scope) -> Option<Job<'a>> {
    let declaration = &program.declaration;
    if !declaration.runs.contains(&run) {
        return None;
    }
    let mut arguments = Vec::from_iter(scope.filter.clone());
    let suffixes = &declaration.cargo_test_has;
    let is_done = |test: &&String| suffixes.is_empty() || suffixes.iter().any(|suffix| test.ends_with(suffix));
    if !program.in_cargo_test.is_empty() {
        arguments.push("--exact".to_owned());
        arguments.extend(program.in_cargo_test.iter().filter(is_done).map(|test| format!("--skip={test}")));
    }
    let kind = match declaration.seeds {
        _ if declaration.own_harness => Kind::OwnHarness,
        Some(seeds) if run != Run::Gate => Kind::MoreSeeds(seeds),
        _ => Kind::Unmarked,
    };
    Some(Job { program, kind, arguments })
}

/// Returns the missing needs that keep a test out of these runs.
pub fn unmet_needs<'a>(programs: &'a [Program], runs: &[Run], scope: &Scope) -> Vec<&'a Need> {
    let marks = programs.iter().flat_map(|program| &program.marked).map(|test| &test.mark);
    let wanted = marks.filter(|mark| runs.contains(&mark.run) && scope.has_stores_of(mark));
    wanted.flat_map(|mark| &mark.needs).filter(|need| scope.missing.contains(need)).collect()
}

/// Returns the marked tests of these runs that the machine can't run, each with its program.
pub fn skipped_tests(programs: &[Program], runs: &[Run], scope: &Scope) -> Vec<String> {
    let mut skipped = Vec::new();
    for program in programs {
        let wanted =
            program.marked.iter().filter(|test| runs.contains(&test.mark.run) && scope.has_stores_of(&test.mark));
        let lacking = wanted.filter(|test| !scope.allows(&test.mark));
        skipped.extend(lacking.map(|test| format!("{}: {}", program.label, test.name)));
    }
    skipped
}

impl Scope {
    fn allows(&self, mark: &Mark) -> bool {
        self.has_stores_of(mark) && !mark.needs.iter().any(|need| self.missing.contains(need))
    }

    fn has_stores_of(&self, mark: &Mark) -> bool {
        let is_met = |need: &Need| match need {
            Need::Store(store) => self.stores.as_ref().is_none_or(|stores| stores.contains(store)),
            Need::Servers => self.stores.is_none(),
            Need::Server(_) | Need::Linux | Need::Root | Need::Unshare => true,
        };
        // A run of some stores has only the tests that are about one of them.
        let is_relevant = self.stores.is_none() || mark.needs.iter().any(|need| matches!(need, Need::Store(_)));
        is_relevant && mark.needs.iter().all(is_met)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::{Declaration, MarkedTest};
    use crate::stores::Stores;

    fn cli() -> Program {
        let stores = Stores::parse("redb|\netcd|etcd\npostgres|postgres\npostgres|pgbouncer");
        let marks = [
            ("any", "run: gate"),
            ("file", "needs: redb; run: gate"),
            ("move", "needs: etcd, postgres; run: gate"),
            ("pooled", "needs: postgres, pgbouncer; run: gate"),
            ("served", "needs: servers; run: gate"),
            ("users", "needs: root; run: gate"),
            ("outage", "needs: etcd; run: soak-timing"),
            ("burst", "needs: etcd; run: soak-floods"),
            ("large", "needs: redb; run: soak-load"),
            ("record", "run: manual"),
        ];
        let marked =
            marks.map(|(name, mark)| MarkedTest { name: name.into(), mark: Mark::parse(mark, &stores).unwrap() });
        Program { label: "cli".into(), marked: marked.into(), ..Program::default() }
    }

    fn declared(label: &str, declaration: serde_json::Value) -> Program {
        let declaration: Declaration = serde_json::from_value(declaration).unwrap();
        Program { label: label.into(), declaration, ..Program::default() }
    }

    fn only(stores: &[&str]) -> Scope {
        Scope { stores: Some(stores.iter().map(|store| (*store).to_owned()).collect()), ..Scope::default() }
    }

    fn marked_tests(run: Run, scope: &Scope) -> String {
        marked(&cli(), run, scope).map(|job| job.arguments[2..].join(" ")).unwrap_or_default()
    }

    fn shown(programs: &[Program], run: Run, scope: &Scope) -> Vec<String> {
        let show = |job: &Job<'_>| format!("{} {:?} {}", job.program.label, job.kind, job.arguments.join(" "));
        jobs(programs, run, scope).iter().map(|job| show(job).trim_end().to_owned()).collect()
    }

    #[test]
    fn each_marked_test_is_in_exactly_its_run() {
        let all = Scope::default();
        assert_eq!(marked_tests(Run::Gate, &all), "any file move pooled served users");
        assert_eq!(Run::SOAK.map(|run| marked_tests(run, &all)), ["outage", "burst --test-threads=1", "large"]);
    }

    #[test]
    fn a_run_of_some_stores_has_the_tests_that_need_only_those() {
        assert_eq!(marked_tests(Run::Gate, &only(&["redb"])), "file");
        assert_eq!(marked_tests(Run::Gate, &only(&["postgres"])), "pooled");
        assert_eq!(marked_tests(Run::Gate, &only(&["etcd", "postgres"])), "move pooled");
        assert!(marked(&cli(), Run::Gate, &only(&["etcd"])).is_none(), "`--exact` without names would run every test");
    }

    #[test]
    fn a_test_is_left_out_if_the_machine_lacks_one_of_its_needs() {
        let scope = Scope { missing: vec![Need::Root, Need::Server("pgbouncer".into())], ..Scope::default() };
        assert_eq!(marked_tests(Run::Gate, &scope), "any file move served");
    }

    #[test]
    fn a_filter_applies_to_marked_and_unmarked_tests() {
        let scope = Scope { filter: Some("ve".into()), ..Scope::default() };
        assert_eq!(shown(&[cli()], Run::Gate, &scope), ["cli Marked --ignored --exact move served", "cli Unmarked ve"]);
    }

    #[test]
    fn the_gate_does_not_repeat_cargo_test() {
        let mut suite = declared("suite", serde_json::json!({"own-harness": true, "cargo-test-has": ["[mem]"]}));
        suite.in_cargo_test = vec!["a[mem]".into(), "coverage".into()];
        let core = Program { label: "core".into(), ..Program::default() };
        let programs = [Program { marked: Vec::new(), in_cargo_test: vec!["b".into()], ..cli() }, core, suite];
        assert_eq!(
            shown(&programs, Run::Gate, &Scope::default()),
            ["suite OwnHarness --exact --skip=a[mem]", "cli Unmarked --exact --skip=b", "core Unmarked"]
        );
    }

    #[test]
    fn a_program_is_in_the_runs_that_it_declares() {
        let programs = [
            declared("core", serde_json::json!({})),
            declared("linking", serde_json::json!({"runs": ["manual"]})),
            declared("sim", serde_json::json!({"runs": ["gate", "soak-load"], "seeds": "fresh"})),
        ];
        let all = Scope::default();
        assert_eq!(shown(&programs, Run::Gate, &all), ["core Unmarked", "sim Unmarked"]);
        assert_eq!(shown(&programs, Run::SoakLoad, &all), ["sim MoreSeeds(Fresh)"]);
        assert!(shown(&programs, Run::SoakTiming, &all).is_empty());
    }
}
