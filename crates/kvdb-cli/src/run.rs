//! The whole command: arguments in, exit code out.

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvdb::Retry;

use crate::cli::{self, Cli};
use crate::commands::Command;
use crate::failure::{Failure, error_json};
use crate::job::supervisor;
use crate::output::{NOTES_ARE_JSON, Output, cannot_write, note, print_error};
use crate::store::Context;
use crate::{child, signals};

/// How long a command without a file store waits for the runtime's threads at the end. An abandoned DNS lookup can't be
/// cancelled, and would delay the exit by 10 s or more.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs the command with these arguments, of which the first is the program's name. Returns its exit code.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if let Some(code) = supervisor::run(&arguments) {
        return code;
    }
    let Cli { store, store_is_argument, domain, timeout, log, json, command } = match cli::parse(&arguments) {
        Ok(cli) => cli,
        Err(error) => return print_usage(&error, arguments.iter().any(|text| text == "--json")),
    };
    NOTES_ARE_JSON.store(json, Ordering::Relaxed);
    let out = Output::new(json);
    let mut context = Context { store, store_is_argument, domain, timeout, log, out, ..Context::default() };
    let failure = execute(command, &mut context).err();
    let message = failure.as_ref().and_then(Failure::message);
    if json {
        let mut document = message.and(failure.as_ref()).map(Failure::json);
        if let Some(hint) = context.hint.get() {
            document.get_or_insert_default()["hint"] = hint.as_str().into();
        }
        if let Some(document) = document {
            print_error(&document.to_string());
        }
    } else if let Some(message) = message {
        note(&message);
    }
    let code = failure.map_or(0, |failure| failure.exit_code());
    signals::die_if_ended(code);
    ExitCode::from(code)
}

/// Parses these arguments as [`run`] does, but runs nothing.
///
/// # Errors
///
/// Returns the parser's error if the arguments are invalid, or if they ask for the help or the version.
pub fn check_arguments(arguments: &[OsString]) -> Result<(), clap::Error> {
    cli::parse(arguments).map(drop)
}

fn execute(command: Command, context: &mut Context) -> Result<(), Failure> {
    if context.domain.as_ref().is_some_and(|domain| domain.trim().is_empty()) {
        return Err(Failure::Usage("--domain is empty: name a domain, or leave the option out".to_owned()));
    }
    // Use two threads, so that keep-alives continue while one thread is blocked on a terminal or a child process.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| Failure::Io("cannot start".to_owned(), error))?;
    context.store = store(context, &command)?;
    let outcome = runtime.block_on(async {
        let outcome = command.run(context).await;
        context.close(outcome).await
    });
    if context.uses_file.load(Ordering::Relaxed) {
        // If closing the file has timed out, it may still lack writes that we have reported. This waits for them.
        drop(runtime);
    } else {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    }
    outcome
}

/// Returns the URI of `--store` or KVDB_URL; `None` for the default store.
fn store(context: &Context, command: &Command) -> Result<Option<String>, Failure> {
    let refuse = |text: &str| Err(Failure::Usage(text.to_owned()));
    match context.store.clone() {
        Some(uri) if !uri.trim().is_empty() && context.store_is_argument => Ok(Some(uri)),
        Some(uri) if !uri.trim().is_empty() => Ok(Some(child::without_overridden(
            uri,
            &[("domain", context.domain.is_some()), ("timeout", context.timeout.is_some())],
        ))),
        Some(_) if context.store_is_argument => {
            refuse("--store is empty: name a store, or leave the option out to use ./kvdb.redb")
        }
        Some(_) if command.uses_store() => refuse("KVDB_URL is empty: name a store, or unset it to use ./kvdb.redb"),
        _ => Ok(None),
    }
}

/// Prints the help, or what is wrong with the arguments.
fn print_usage(error: &clap::Error, json: bool) -> ExitCode {
    if json && error.use_stderr() {
        let message = error.render().to_string();
        print_error(&error_json("Usage", message.trim(), None, Retry::Never).to_string());
    } else if let Err(cause) = error.print().and_then(|()| std::io::stdout().flush())
        && !error.use_stderr()
    {
        return ExitCode::from(cannot_write(cause).exit_code());
    }
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
}
