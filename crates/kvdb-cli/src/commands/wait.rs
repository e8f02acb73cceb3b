use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::FutureExt as _;
use kvdb::prelude::*;
use kvdb::recipes::{Condition, wait_for, wait_for_within};
use serde_json::json;

use super::watch::note_directory;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::Context;
use crate::{arguments, key, outage};

/// Wait until a key exists, is deleted or has a value
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb wait jobs/42/done                 until the key exists
  kvdb wait jobs/42/state --value done --timeout 1m
  kvdb wait leader --absent --timeout 30s
  kvdb wait config/version --after 120   until a write after revision 120

Returns immediately if the condition already holds. Prints the key, a tab and its value; with --absent, nothing. Exits with 5 \
after --timeout; without it, the command waits forever.")]
pub(crate) struct Wait {
    #[arg(value_parser = key::parse)]
    key: String,
    /// Until the key exists (the default)
    #[arg(long, group = "condition")]
    exists: bool,
    /// Until the key does not exist
    #[arg(long, group = "condition")]
    absent: bool,
    /// Until the key has exactly this value
    #[arg(long, group = "condition")]
    value: Option<OsString>,
    /// Until the key is written after this revision
    #[arg(long, group = "condition", value_name = "REVISION", value_parser = arguments::revision)]
    after: Option<u64>,
}

impl Wait {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.outlasts_outages = true;
        context.subject = Some(Subject::Key(self.key.clone()));
        // Here `--timeout` limits the whole wait, not each call.
        let timeout = context.timeout.take();
        let started = Instant::now();
        let kv = outage::open(context, timeout.unwrap_or(Duration::MAX)).await?;
        // Round down to whole seconds, so that a fast startup doesn't change the time in the timeout message.
        let spent = Duration::from_secs(started.elapsed().as_secs());
        let left = timeout.map(|time| time.checked_sub(spent).unwrap_or(time));
        let waiting = note_directory(kv, &self.key, context).then(|()| self.wait(kv, left, context.out));
        Signals::listen()?.interrupt(waiting).await
    }

    async fn wait(&self, kv: &Handle, timeout: Option<Duration>, out: Output) -> Result<(), Failure> {
        let condition = self.condition();
        let pair = match timeout {
            Some(time) => wait_for_within(kv, &self.key, condition, time).await?,
            None => wait_for(kv, &self.key, condition).await?,
        };
        match pair {
            Some(pair) => out.print(|| output::pair_json(&pair), || out.pair(&pair)),
            None if out.is_json() => out.line(&json!({ "key": key::shown(&self.key), "absent": true }).to_string()),
            None => Ok(()),
        }
    }

    fn condition(&self) -> Condition {
        match (&self.value, self.after) {
            _ if self.absent => Condition::Absent,
            (Some(value), _) => Condition::Value(Bytes::copy_from_slice(value.as_bytes())),
            (None, Some(revision)) => Condition::Above(Revision::new(revision)),
            (None, None) => Condition::Exists,
        }
    }
}
