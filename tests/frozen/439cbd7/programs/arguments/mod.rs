//! Arguments of the examples. The first one is the URI of the store.

use std::process::ExitCode;

/// Returns the URI of the store: the first argument, or `mem:`. Returns an exit code if the example must end at once.
pub(crate) fn store(about: &str) -> Result<String, ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => Ok("mem:".to_owned()),
        [help] if help == "-h" || help == "--help" => {
            println!(
                "{about}\n\nUsage: [URI]\n\nURI: the store, such as etcd://127.0.0.1:2379 or redb:app.redb (default: mem:)"
            );
            Err(ExitCode::SUCCESS)
        }
        [uri] if !uri.starts_with('-') => Ok(uri.clone()),
        _ => {
            eprintln!("the only argument is the URI of a store; see --help");
            Err(ExitCode::from(2))
        }
    }
}

/// Returns the exit code of an example. Prints an error to stderr.
pub(crate) fn ended(result: kvdb::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Splits a URI into the two arguments that the Go packages use: the name of a store, and its addresses.
#[allow(dead_code, reason = "only some examples need it")]
pub(crate) fn name_and_addresses(uri: &str) -> (&str, Vec<&str>) {
    let (name, rest) = uri.split_once(':').unwrap_or((uri, ""));
    (name, rest.trim_start_matches("//").split(',').filter(|address| !address.is_empty()).collect())
}
