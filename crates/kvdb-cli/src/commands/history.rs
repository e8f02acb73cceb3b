use clap::Args;
use kvdb::prelude::*;
use kvdb::{WatchOptions, WatchStart};

use super::Run;
use super::compact::current_revision;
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
value, separated by tabs. `kvdb compact` deletes old ones, and a file store keeps a limited number. Consul and ZooKeeper \
keep no history.")]
pub(crate) struct History {
    #[arg(value_parser = key::parse)]
    key: String,
}

impl Run for History {
    const READS_ONCE: bool = true;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::Key(self.key.clone()))
    }

    async fn run(self, context: Context) -> Result<(), Failure> {
        context
            .with_store(async |kv, out| {
                if !kv.capabilities().contains(Capabilities::WATCH_RESUME) {
                    return Err(Error::unsupported(Capabilities::WATCH_RESUME).with_backend(kv.info().backend).into());
                }
                let until = current_revision(kv).await?;
                // The first revision of a store has no change.
                let events = match changes(kv, &self.key, Revision::new(1), until).await {
                    Err(error) => match *error.kind() {
                        ErrorKind::Compacted { oldest } => {
                            note(&format!("the store has no history before revision {oldest}"));
                            let first = kv.get(&self.key).at(oldest).await?.map(Event::Put);
                            first.into_iter().chain(changes(kv, &self.key, oldest, until).await?).collect()
                        }
                        _ => return Err(error.into()),
                    },
                    events => events?,
                };
                events.iter().try_for_each(|event| out.print(|| event_json(event), || event_line(event, out)))
            })
            .await
    }
}

/// The changes of a key after one revision and up to another.
async fn changes(kv: &Handle, key: &str, after: Revision, until: Revision) -> Result<Vec<Event>> {
    let mut options = WatchOptions::default();
    options.start = WatchStart::After(after);
    // A progress event means that there is no further change up to its revision.
    options.progress = true;
    let mut events = Vec::new();
    if after >= until {
        return Ok(events);
    }
    let mut watch = kv.watch_opts(Target::Key(key), options).await?;
    while let Some(event) = watch.next().await {
        let event = event?;
        let revision = match &event {
            Event::Progress(revision) => *revision,
            event => event.pair().map_or(until, |pair| pair.modified_index),
        };
        if event.pair().is_some() && revision <= until {
            events.push(event);
        }
        if revision >= until {
            break;
        }
    }
    Ok(events)
}
