//! Tests the library on the system that this program was built for. `./test systems` runs it on Windows, musl and Arm.
//!
//! It needs no server. To test servers too, enable the `servers` feature, and list their URIs in `KVDB_TEST_SERVERS`,
//! separated by spaces.

mod files;
mod relay;
mod smoke;
mod stores;
#[cfg(windows)]
mod wine;

use std::process::ExitCode;

use kvdb_testsuite::Proof;
use libtest_mimic::Trial;

fn main() -> ExitCode {
    #[cfg(windows)]
    if std::env::var_os("KVDB_TEST_WINE").is_some() {
        wine::enforce_file_locks();
    }
    let mut tests = files::tests();
    tests.extend(smoke::tests());
    kvdb_testsuite::main(stores::all(), tests)
}

/// Creates a test with its own runtime. The prefix lets a slow system skip the conformance suite.
fn test(name: &str, body: impl Future<Output = Proof> + Send + 'static) -> Trial {
    Trial::test(format!("systems: {name}"), move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        runtime.block_on(body).map_err(Into::into)
    })
}
