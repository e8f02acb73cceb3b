//! `kvdb queue put`.

use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kvdb::prelude::*;
use kvdb::recipes::{Priority, Queue};
use serde_json::json;

use crate::commands::put::read_value;
use crate::failure::Failure;
use crate::output::Output;
use crate::store::Context;
use crate::{arguments, key};

#[derive(Debug, Args)]
pub(super) struct Put {
    #[arg(value_parser = key::parse_non_empty)]
    name: String,
    /// The job; `-` reads it from stdin
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Let the job be due after this time
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    delay: Option<Duration>,
    /// If a job with this key exists or its record is kept, add nothing and print that job's id
    #[arg(long = "key", value_name = "KEY")]
    job_key: Option<String>,
    /// The job's group, such as its tenant, for `queue work --per-group`
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Workers take the due jobs of a higher priority first
    #[arg(long, default_value = "normal")]
    priority: Level,
    /// Keep a record of the job for this long after it is finished or cancelled, for `queue wait` and `queue ls`
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    keep_finished: Option<Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Level {
    High,
    Normal,
    Low,
}

impl Put {
    pub(super) fn read_value(&self, context: &mut Context) -> Result<Bytes, Failure> {
        if self.value == "-" { read_value(Path::new("-"), &self.name, context) } else { Ok(self.value.clone().into()) }
    }

    pub(super) async fn run(self, kv: &Handle, value: Bytes, out: Output) -> Result<(), Failure> {
        let priority = match self.priority {
            Level::High => Priority::High,
            Level::Normal => Priority::Normal,
            Level::Low => Priority::Low,
        };
        let queue = Queue::new(kv, &self.name);
        let job = queue.priority(priority).after(self.delay.unwrap_or_default());
        let job = job.keep_finished(self.keep_finished.unwrap_or_default());
        let job = self.group.as_deref().map_or(job, |group| job.group(group));
        let id = match self.job_key {
            Some(key) => job.with_key(key).put(value).await?,
            None => job.put(value).await?,
        };
        out.print(|| json!({ "id": id }), || id.clone())
    }
}
