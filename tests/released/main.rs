//! Tests that data stored by released versions can still be read in full, and that no stored format changes without a
//! new format number.
//!
//! `fixtures/released/README.md` describes the data. `KVDB_TEST_STORES` narrows the stores.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod files;
mod fixture;
mod formats;
mod postgres;
mod redis;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    if let Some(code) = kvdb_tests::harness::command::child() {
        return code;
    }
    let mut tests = Vec::new();
    for store in kvdb_tests::stores().plain {
        match store.name() {
            "redb" => tests.extend(files::tests().into_iter().chain(formats::tests())),
            "postgres" => {
                tests.extend(each("postgres.sql", "opens whole [postgres]", postgres::opens_whole));
                tests.push(test(
                    "level 1 is read-only until the named command has run [postgres]",
                    postgres::level_1_is_read_only_until_the_named_command_has_run,
                ));
                tests.push(test(
                    "functions change only with the level [postgres]",
                    postgres::functions_change_only_with_the_level,
                ));
                tests.push(test("reads of a missing store create nothing [postgres]", postgres::reads_create_nothing));
            }
            "redis" => tests.extend(each("redis.rdb", "opens whole [redis]", redis::opens_whole)),
            _ => {}
        }
    }
    libtest_mimic::run(&Arguments::from_args(), kvdb_tests::ignore_without_server(tests)).exit_code()
}

fn test(name: impl Into<String>, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::test(name, || {
        body();
        Ok(())
    })
}

/// Returns a test for each fixture that has a listing and whose name ends with `kind`.
fn each(kind: &str, what: &str, body: fn(&str)) -> Vec<Trial> {
    fixture::names(kind).into_iter().map(|name| test(format!("{name} {what}"), move || body(&name))).collect()
}
