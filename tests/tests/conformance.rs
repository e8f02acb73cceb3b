//! Every test of the contract, over every store. `--contract` prints its statements with their tests.
//! `KVDB_TEST_STORES=memory,redb` narrows the stores, `KVDB_TEST_WRAPPERS=log,no-quorum` or `none` selects the wrappers
//! under which the suite also runs. The simulated stores belong to `memory`.

use std::process::ExitCode;

use kvdb_tests::{
    admin, command, compat, demo, dumps, engine, exclusive, facade, foreign, guide, mirror, outages, portworx,
    roundtrips, shared_locks, statements, stores, wrappers,
};

fn main() -> ExitCode {
    if let Some(child) = command::child() {
        return child;
    }
    let stores = stores();
    let plain: Vec<&str> = stores.plain.iter().map(|store| store.name()).collect();
    let mut tests = facade::tests();
    tests.extend(portworx::tests(&plain));
    tests.extend(admin::tests(&plain));
    tests.extend(foreign::tests(&plain));
    tests.extend(wrappers::tests(&stores.plain));
    tests.extend(compat::tests(&stores.plain));
    tests.extend(dumps::tests());
    tests.extend(shared_locks::tests(&plain));
    tests.extend(demo::tests(&stores.plain));
    tests.extend(mirror::tests(&stores.plain));
    tests.extend(outages::tests(&plain));
    tests.extend(exclusive::tests(&plain));
    tests.extend(roundtrips::queue::tests(&plain));
    if plain.contains(&"etcdv3") {
        tests.extend(roundtrips::tests());
    }
    tests.extend(stores.tests());
    drop(stores);
    if std::env::args().any(|argument| argument == "--contract") {
        return statements::print(&tests);
    }
    // Also those that do not run because the stores are narrowed.
    let tables = kvdb_testsuite::tests().chain(engine::tests()).map(|test| test.name);
    let tables = tables.chain(portworx::names()).chain(compat::names()).map(str::to_owned);
    let names: Vec<String> = tests.iter().map(|test| test.name().to_owned()).chain(tables).collect();
    tests.push(statements::test(names));
    tests.extend(statements::own_tests());
    tests.push(guide::test());
    kvdb_testsuite::main(Vec::new(), kvdb_tests::ignore_without_server(tests))
}
