//! Tests that the last release and the current code can share a store, both on real servers and in a file. `./test upgrade`
//! builds both versions and runs this program.
//!
//! It is declared as a Cargo example, so that it is linted and compiled with the workspace but runs only on request.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, clippy::print_stdout)]

mod client;
mod peer;
mod postgres;
mod redis;
mod scenarios;

use std::process::ExitCode;

use client::Version::{Present, Released};
use client::{Client, Version};
use kvdb_tests::stores::network;
use libtest_mimic::{Arguments, Trial};

type Scenario = fn(Client, Client);

const DEFAULT_ID: &str = "a lock with the default id is named, broken and awaited by the other";

const SCENARIOS: &[(&str, Scenario)] = &[
    ("the lock, leadership and job of a killed holder pass on", scenarios::killed_holder),
    ("both see the same keys and revisions", scenarios::keys),
    ("a watch sees the other's writes", scenarios::watches),
    ("a compare-and-set fails after the other's write", scenarios::stale_writes),
    ("one of two racing compare-and-sets wins", scenarios::racing_writes),
    ("one of two racing transactions wins", scenarios::racing_transactions),
    ("a lock has one holder and passes on", scenarios::lock),
    ("racing holders of a lock lose no update", scenarios::racing_locks),
    ("an election has one leader and passes on", scenarios::election),
    ("a job has one worker and passes on", scenarios::queue),
    ("both drain a backlog in order", scenarios::backlog),
    ("a mirror resumes from the other's position", scenarios::mirror),
    ("the reason of a dead job is read and deleted by the other", scenarios::dead_job),
    ("both see the same kinds of locks", scenarios::purposes),
    (DEFAULT_ID, scenarios::default_id),
    ("a singleton job runs once, and the other reads its record", scenarios::once),
    ("shards are rebalanced between both, and have one owner", scenarios::shards),
    ("a failed job waits for its next attempt, which the other makes", scenarios::retrying_job),
    ("a join soon after that of the other's member is delayed", scenarios::delayed_join),
    ("workers of both share a queue with delayed and failing jobs", scenarios::mixed_workers),
    ("a job with options waits until the released workers have gone", scenarios::job_with_options),
    ("a parked job that was delayed is counted, cancelled and run by the other", scenarios::delayed_job),
    ("a parked job that has failed is counted, cancelled and run by the other", scenarios::failed_job),
    ("a parked job that was snoozed is counted, cancelled and run by the other", scenarios::snoozed_job),
    ("a job that is given back keeps its attempts, and gets no backoff from the other", scenarios::given_back_job),
    ("a replica stands by for the other's periodic job, and takes it over", scenarios::periodic_job),
    ("replicas of both follow one schedule and each other's records", scenarios::scheduled_job),
    ("the reason of a retry is read by the other, who hurries the job", scenarios::hurried_retry),
    ("a hurried job that is given back or fails is run by the other", scenarios::hurried_job),
    ("a run is recorded although the other has started with an earlier tick", scenarios::earlier_tick),
    ("a first tick that passes during a deploy is run by the other", scenarios::first_tick),
    ("the other skips a missed tick that precedes the recorded next one", scenarios::next_tick),
    ("a mirror notices that the other has selected different keys", scenarios::mirror_selection),
    ("a mirror notices that the other's target had a different trim_slashes", scenarios::mirror_trimming),
    ("a mirror deletes the other's copies, but no key of a third writer", scenarios::mirror_ownership),
];

type RedisScenario = fn(Version, Version);

const REDIS_SCENARIOS: &[(&str, RedisScenario)] = &[
    ("the bounds of the history hold for the other", redis::history_bounds),
    ("a dead holder's lock passes on after the clock steps back", redis::clock_steps_back),
    ("the other restores the deadline of a lease when the clock returns", redis::clock_returns),
    ("a mirror notices that the other has created its source again", redis::source_created_again),
    ("a mirror honours the loss that the other has recorded", redis::recorded_loss),
    ("the other begins one epoch after a promotion", redis::promoted_again),
];

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("peer") {
        peer::main();
        return ExitCode::SUCCESS;
    }
    let stores = kvdb_tests::stores().plain;
    let mut tests = Vec::new();
    for store in network::names().filter(|name| stores.iter().any(|store| store.name() == *name)) {
        for (first, second) in [(Released, Present), (Present, Released)] {
            let name = |what| format!("{what} [{store}, {first:?} first]");
            tests.push(Trial::test(name("a client keeps what it holds while the other opens the store"), move || {
                let server = network::start(store)?;
                let start = |version, id| Client::start(version, &server.uri(), "app", id);
                scenarios::opening(start(first, "a"), || start(second, "b"));
                scenarios::reopening(&start(first, "a"));
                Ok(())
            }));
            if ["etcdv3", "consul"].contains(&store) {
                for layout in ["etcd", "portworx"].into_iter().filter(|layout| *layout != "etcd" || store == "etcdv3") {
                    tests.push(Trial::test(format!("{layout} layout: {}", name(DEFAULT_ID)), move || {
                        let server = network::start(store)?;
                        let uri = format!("{}?lock_layout={layout}", server.uri());
                        scenarios::default_id(
                            Client::start(first, &uri, "app", "a"),
                            Client::start(second, &uri, "app", "b"),
                        );
                        Ok(())
                    }));
                }
            }
            if store == "redis" {
                tests.push(Trial::test(name("a lock has one holder through a restart that loses it"), move || {
                    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default().config("save \"\""))?;
                    let start = |version, id| Client::start(version, &server.uri(), "app", id);
                    scenarios::empty_restart(start(first, "a"), start(second, "b"), || server.restart().unwrap());
                    Ok(())
                }));
                for &(what, scenario) in REDIS_SCENARIOS {
                    tests.push(Trial::test(name(what), move || {
                        scenario(first, second);
                        Ok(())
                    }));
                }
            }
            if store == "postgres" {
                tests.push(Trial::test(name("both are unavailable until a missing index is repaired"), move || {
                    postgres::missing_index(first, second);
                    Ok(())
                }));
                tests.push(Trial::test(name("a lock has one holder through a promotion that loses it"), move || {
                    postgres::promotion(first, second);
                    Ok(())
                }));
            }
            for &(what, scenario) in SCENARIOS {
                let domain = format!("test-{}", tests.len());
                tests.push(Trial::test(name(what), move || {
                    let uri = network::shared(store)?.uri();
                    scenario(Client::start(first, &uri, &domain, "a"), Client::start(second, &uri, &domain, "b"));
                    Ok(())
                }));
            }
        }
    }
    if stores.iter().any(|store| store.name() == "postgres") {
        tests.extend(postgres::tests());
    }
    if stores.iter().any(|store| store.name() == "redb") {
        tests.extend(on_a_file(Released, Present).into_iter().chain(on_a_file(Present, Released)));
    }
    let mut arguments = Arguments::from_args();
    // Most of the time goes into waiting for leases to expire.
    arguments.test_threads.get_or_insert(8);
    libtest_mimic::run(&arguments, tests).exit_code()
}

/// Returns the tests on a shared file. Each one has a new file, which a client of the version `owner` opens first.
fn on_a_file(owner: Version, other: Version) -> Vec<Trial> {
    type Start<'a> = &'a dyn Fn(Version, &str) -> Client;
    let test = |what: &str, body: Box<dyn FnOnce(Start) + Send>| {
        Trial::test(format!("{what} [redb, {owner:?} owns the file]"), move || {
            let directory = tempfile::tempdir()?;
            let uri = format!("redb:{}/a.redb?shared=true", directory.path().display());
            body(&|version, id| {
                let client = Client::start(version, &uri, "app", id);
                // The answer proves that the client has opened the file, so no later client can become the owner instead.
                client.ask("holder");
                client
            });
            Ok(())
        })
    };
    let opening = move |start: Start| {
        scenarios::opening(start(owner, "a"), || start(other, "b"));
        scenarios::reopening(&start(owner, "a"));
    };
    let take_over =
        move |start: Start| scenarios::take_over(start(owner, "a"), start(other, "b"), || start(owner, "a"));
    let mut tests = vec![
        test("a client keeps what it holds while the other opens the store", Box::new(opening)),
        test("the file of a killed owner passes on", Box::new(take_over)),
    ];
    for &(what, scenario) in SCENARIOS {
        tests.push(test(what, Box::new(move |start| scenario(start(owner, "a"), start(other, "b")))));
    }
    tests
}
