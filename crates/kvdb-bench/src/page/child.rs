//! Runs this program again, with a time limit.

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::rows::Failure;

/// A child process. Dropping it kills the process and the servers that it started.
pub(super) struct Child {
    name: String,
    process: std::process::Child,
    output: File,
    started: Instant,
}

impl Child {
    pub(super) fn start(dir: &Path, name: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let (output, mut command) = (tempfile::tempfile_in(dir)?, Command::new(std::env::current_exe()?));
        let process = command.args(arguments).arg("--dir").arg(dir).stdout(output.try_clone()?).spawn()?;
        Ok(Self { name: name.to_owned(), process, output, started: Instant::now() })
    }

    /// Returns the last results that the child printed, and the reason if any are missing. The child's errors go only
    /// to stderr, because they may contain paths.
    pub(super) fn finish<T: DeserializeOwned>(
        mut self,
        end: Instant,
    ) -> Result<(Vec<T>, Option<&'static str>), Failure> {
        while self.process.try_wait()?.is_none() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(100));
        }
        let (status, mut text) = (self.process.try_wait()?, String::new());
        self.output.rewind()?;
        self.output.read_to_string(&mut text)?;
        let results: Option<Vec<T>> =
            serde_json::Deserializer::from_str(&text).into_iter().map_while(Result::ok).last();
        let problem = match (status, &results) {
            (None, _) => Some("it ran out of time"),
            (Some(status), Some(results)) if status.success() => {
                results.is_empty().then_some("it was skipped, because a program that it needs is not installed")
            }
            (Some(_), _) => Some("it failed"),
        };
        eprintln!("{}: {} after {:.0?}", self.name, problem.unwrap_or("done"), self.started.elapsed());
        Ok((results.unwrap_or_default(), problem))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
