use clap::Args;

use super::get::directory_hint;
use super::watch::{event_json, event_line};
use crate::failure::Failure;
use crate::key;
use crate::output::note;
use crate::slashes::Subject;
use crate::store::Context;

/// Print the past values of a key
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb history config/greeting
  kvdb get config/greeting --at 7    one of these values

Prints the changes that the store still has, oldest first: the event (put, delete, expire), the key, the revision and the \
value, separated by tabs. `kvdb compact` deletes old ones, and a file and Redis keep a limited number. Consul and ZooKeeper \
keep no history.")]
pub(crate) struct History {
    #[arg(value_parser = key::parse)]
    key: String,
}

impl History {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.reads_once = true;
        context.subject = Some(Subject::Key(self.key.clone()));
        let kv = context.kv().await?;
        let out = context.out;
        let history = kvdb::recipes::history(kv, &self.key).await?;
        if let Some(oldest) = history.compacted {
            note(&format!("the store has no history before revision {oldest}"));
        }
        if history.events.is_empty()
            && let Some(hint) = directory_hint(kv, &self.key).await
        {
            note(&hint);
        }
        history.events.iter().try_for_each(|event| out.print(|| event_json(event), || event_line(event, out)))
    }
}
