//! Every test of the contract, over every store. `--contract` prints its statements with their tests.
//! `KVDB_TEST_STORES=memory,redb` narrows the stores, `KVDB_TEST_WRAPPERS=log,no-quorum` or `none` selects the wrappers
//! under which the suite also runs. Each store also runs its profile in the simulator. `tiers` decides which cases a run has.

use std::process::ExitCode;

use kvdb_tests::compat::{self, guide};
use kvdb_tests::copies::{dumps, mirror};
use kvdb_tests::faults::{same_outage, server_replacement};
use kvdb_tests::handles::facade;
use kvdb_tests::harness::{command, coverage, statements, tiers};
use kvdb_tests::locks::mutual_exclusion;
use kvdb_tests::recipes::{queue_commands, queue_costs};
use kvdb_tests::stores::{demo, profiles};
use kvdb_tests::{Tier, portworx, wrappers};

fn main() -> ExitCode {
    if let Some(child) = command::child() {
        return child;
    }
    let stores = kvdb_tests::stores();
    let plain: Vec<&str> = stores.plain.iter().map(|store| store.name()).collect();
    let mut tests = facade::tests();
    tests.extend(portworx::tests(&plain));
    tests.extend(wrappers::tests(&stores.plain));
    tests.extend(compat::tests(&stores.plain));
    tests.extend(dumps::across_stores::tests());
    tests.extend(demo::tests(&stores.plain));
    tests.extend(profiles::tests(&stores.units));
    tests.extend(mirror::tests(&stores.plain));
    tests.extend(same_outage::tests(&plain));
    tests.extend(server_replacement::tests(&plain));
    tests.extend(mutual_exclusion::tests(&plain));
    tests.extend(queue_commands::tests(&plain));
    tests.extend(queue_costs::tests(&plain));
    tests.extend(stores.units.iter().flat_map(|unit| (unit.own_tests)()));
    tests.extend(stores.tests());
    tests.extend(coverage::tests(&stores.units, &tests));
    drop(stores);
    if std::env::args().any(|argument| argument == "--contract") {
        return statements::print(&tests);
    }
    // Also those that do not run because the stores are narrowed.
    let tables = portworx::names().chain(compat::names()).map(str::to_owned);
    let names: Vec<String> = tests.iter().map(|test| test.name().to_owned()).chain(tables).collect();
    tests.push(statements::test(names));
    tests.extend(statements::own_tests());
    tests.push(guide::test());
    tests.push(kvdb_tests::list_test());
    tests.retain(|test| tiers::tier_of(test) <= Tier::current() && tiers::phase_of(test).is_selected());
    kvdb_testsuite::main(Vec::new(), kvdb_tests::ignore_without_server(tests))
}
