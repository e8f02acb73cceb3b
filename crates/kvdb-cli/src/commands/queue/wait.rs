//! `kvdb queue wait`.

use clap::Args;
use kvdb::prelude::*;
use kvdb::recipes::{JobState, Queue};
use tokio::time::{Instant, timeout_at};

use super::jobs::as_json;
use crate::failure::Failure;
use crate::key;
use crate::output::Output;
use crate::signals::Signals;

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 0 if the job is finished, and with 4 if it is cancelled or dead. Exits with 3 if there is no such job, which is also how a \
job ends that was added without --keep-finished. Exits with 5 after --timeout; without it, the command waits forever.")]
pub(super) struct Wait {
    #[arg(value_parser = key::parse_non_empty)]
    name: String,
    id: String,
}

impl Wait {
    pub(super) async fn run(self, kv: &Handle, deadline: Option<Instant>, out: Output) -> Result<(), Failure> {
        let queue = Queue::new(kv, &self.name);
        let failure = |kind, message: String| Failure::from(Error::new(kind, message).with_key(self.id.as_str()));
        let ended = async {
            let Some(deadline) = deadline else { return Ok(queue.wait(&self.id).await?) };
            let ended = timeout_at(deadline, queue.wait(&self.id)).await;
            Ok(ended.map_err(|_| failure(ErrorKind::Timeout, "the job has not ended yet; wait again".to_owned()))??)
        };
        let Some(job) = Signals::listen()?.interrupt(ended).await? else {
            let message =
                "no job has this id; if it has ended, only `queue put --keep-finished` would have recorded how";
            return Err(failure(ErrorKind::NotFound, message.to_owned()));
        };
        if out.is_json() {
            out.line(&as_json(&job).to_string())?;
        } else if let Some(result) = &job.result {
            out.value(result)?;
        }
        if job.state == JobState::Finished {
            return Ok(());
        }
        let reason = job.reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        Err(failure(ErrorKind::Modified, format!("the job is {}{reason}", job.state)))
    }
}
