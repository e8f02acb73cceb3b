use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kvdb::internal::event_name;
use kvdb::prelude::*;
use kvdb::{WatchOptions, WatchStart};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use crate::child::Variables;
use crate::empty_directory::{self, HINT_TIMEOUT};
use crate::failure::Failure;
use crate::job::{Grace, Job, JobOptions, SelfHealing};
use crate::output::{self, Output, note};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, MissingFile, is_file};
use crate::{arguments, key, outage};

/// Print every change of a key or directory
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb watch config/greeting
  kvdb watch --tree config --current     all keys, `synced`, then every change
  kvdb watch --tree config --after 12    every change since revision 12
  kvdb watch --prefix vol-               the keys that begin with `vol-`
  kvdb watch --tree --exec 'echo $KVDB_EVENT $KVDB_KEY at $KVDB_REVISION'

Runs until Ctrl-C, or fails at a gap: if the store has discarded changes that the watch has yet to print, or has returned \
to an earlier state. With --on-gap resync, it prints the differences and continues. If the store has come back empty, \
those are a deletion for every key. Consul and ZooKeeper have no history, so they resync by default.

A line has the event (put, delete, expire), the key, the revision and the value, separated by tabs. \
Some events have no key:
  synced      all keys have been printed; changes follow
  progress    all changes up to this revision have been printed
  resynced    some changes may be missing, but the last state of every key has
              been printed

--exec runs the command with `sh -c`, for one event at a time. It gets KVDB_EVENT, KVDB_KEY, KVDB_REVISION and \
KVDB_VALUE. The value is also on its stdin, because an environment variable cannot hold binary or very long values. For a deleted key, the value \
is the old value on etcd, PostgreSQL, Redis, a file and memory, and empty on Consul and ZooKeeper.

TERM, INT and HUP reach all processes of a running command, and the watch ends when the command has ended. A second TERM or INT \
kills the command; see `kvdb lock --help`.

With --debounce, the command gets the last event of the burst, and their number in KVDB_COUNT. A burst ends after ten times the \
duration at the latest.")]
pub(crate) struct Watch {
    /// The key; with --tree, the directory; with --prefix, the text [default: all keys]
    #[arg(required_unless_present_any = ["tree", "prefix"], value_parser = key::parse)]
    key: Option<String>,
    /// Watch all keys below the directory
    #[arg(long)]
    tree: bool,
    /// Watch all keys that begin with the text
    #[arg(long, conflicts_with = "tree")]
    prefix: bool,
    /// Begin with the first change after this revision
    #[arg(long, value_name = "REVISION", value_parser = arguments::revision, conflicts_with = "current")]
    after: Option<u64>,
    /// Begin with the keys that exist
    #[arg(long)]
    current: bool,
    /// What to do at a gap in the history
    #[arg(long, value_name = "ACTION")]
    on_gap: Option<GapAction>,
    /// Run this command for every event
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Run the command once for a burst of events, when none has come for this long
    #[arg(long, requires = "exec", value_name = "DURATION", value_parser = arguments::duration)]
    debounce: Option<Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum GapAction {
    Fail,
    Resync,
}

/// The longest value in KVDB_VALUE. Linux allows 128 KiB for one variable, including its name.
const VARIABLE_BYTES: usize = 100 << 10;

impl Watch {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.outlasts_outages = true;
        context.missing_file = MissingFile::Create;
        let name = self.key.clone().unwrap_or_default();
        context.subject =
            (!self.prefix).then_some(if self.tree { Subject::Directory(name) } else { Subject::Key(name) });
        self.watch(context).await.map_err(advise)
    }

    async fn watch(&self, context: &Context) -> Result<(), Failure> {
        let store = context.for_child();
        let kv = outage::open(context, outage::start_limit(context)).await?;
        let mut signals = if self.exec.is_some() { Signals::for_job() } else { Signals::listen() }?;
        let Some(mut changes) = signals.end(async { self.open(kv, context).await.map(Some) }).await? else {
            return Ok(());
        };
        while !signals.received
            && let (Some(burst), Some(command)) =
                (signals.end(self.next_burst(&mut changes, context.out)).await?, &self.exec)
        {
            execute(command, &store, &burst, &mut signals).await?;
        }
        Ok(())
    }

    async fn open(&self, kv: &Handle, context: &Context) -> Result<kvdb::Watch, Failure> {
        let key = self.key.as_deref().unwrap_or_default();
        let target = if self.prefix {
            Target::TextPrefix(key)
        } else if self.tree {
            Target::Tree(key)
        } else {
            Target::Key(key)
        };
        let mut options = WatchOptions::default();
        options.expiries = true;
        options.start = match self.after {
            _ if self.current => WatchStart::Current,
            Some(revision) => WatchStart::After(Revision::new(revision)),
            None => WatchStart::Now,
        };
        options.on_gap = self.on_gap.map(|action| match action {
            GapAction::Fail => OnGap::Fail,
            GapAction::Resync => OnGap::Resync,
        });
        let changes =
            outage::outlast(outage::start_limit(context), async || Ok(kv.watch_opts(target, options.clone()).await?))
                .await?;
        if self.tree {
            empty_directory::explain_key(context, kv, key, "`kvdb watch` without --tree watches the key itself").await;
        } else if !self.prefix {
            note_directory(kv, key, context).await;
        }
        Ok(changes)
    }

    /// Prints events until it is time to run the `--exec` command. Returns `None` when the watch ends.
    async fn next_burst(&self, changes: &mut kvdb::Watch, out: Output) -> Result<Option<Burst>, Failure> {
        let mut burst: Option<Burst> = None;
        loop {
            let next = match &burst {
                Some(burst) if burst.due <= Instant::now() => None,
                Some(burst) => timeout_at(burst.due, changes.next()).await.ok(),
                None => Some(output::while_read(changes.next()).await?),
            };
            let Some(next) = next else { return Ok(burst) };
            let Some(event) = next.transpose()? else { return Ok(None) };
            out.print(|| event_json(&event), || event_line(&event, out))?;
            if let Some(pair) = event.pair().filter(|_| self.exec.is_some()) {
                let (now, quiet) = (Instant::now(), self.debounce.unwrap_or_default());
                let (count, latest) = burst.map_or((0, now + quiet * 10), |burst| (burst.count, burst.latest));
                burst = Some(Burst {
                    event: event_name(&event),
                    pair: pair.clone(),
                    count: count + 1,
                    due: latest.min(now + quiet),
                    latest,
                });
            }
        }
    }
}

fn advise(failure: Failure) -> Failure {
    match failure {
        Failure::Store(error)
            if matches!(error.kind(), ErrorKind::Compacted { .. } | ErrorKind::FutureRevision { .. }) =>
        {
            Failure::with_hint(&error, "--on-gap resync continues after such a gap")
        }
        failure => failure,
    }
}

/// Prints a hint if `name` is a directory rather than a key. Prints nothing if a read fails.
pub(super) async fn note_directory(kv: &Handle, name: &str, context: &Context) {
    let is_directory =
        async { Some(kv.get(name).await.ok()?.is_none() && !kv.list(name).limit(1).names().await.ok()?.is_empty()) };
    let limit = if is_file(context.uri()) { Duration::MAX } else { HINT_TIMEOUT };
    if timeout(limit, is_directory).await == Ok(Some(true)) {
        let name = key::shown(name);
        let text = format!("`{name}` is a directory and no key; `kvdb watch --tree {name}` watches the keys below it");
        context.advise(&text);
    }
}

/// The events for one run of the command.
struct Burst {
    /// The last event, and its key.
    event: &'static str,
    pair: KvPair,
    count: u64,
    /// When the command will run if no other event arrives. Further events can postpone this until `latest`.
    due: Instant,
    latest: Instant,
}

pub(super) fn event_json(event: &Event) -> Value {
    let mut json = match event {
        Event::Progress(revision) | Event::Synced(revision) => json!({ "revision": revision }),
        Event::Resynced { revision, complete } => json!({ "revision": revision, "complete": complete }),
        _ => event.pair().map_or_else(|| json!({}), output::pair_json),
    };
    output::set_field(&mut json, "event", json!(event_name(event)));
    json
}

pub(super) fn event_line(event: &Event, out: Output) -> String {
    let name = event_name(event);
    match event {
        Event::Put(pair) => {
            let (key, value) = (out.key(&pair.key), output::inline(&pair.value));
            format!("{name}\t{key}\t{}\t{value}", pair.modified_index)
        }
        Event::Delete(pair) | Event::Expire(pair) => {
            format!("{name}\t{}\t{}", out.key(&pair.key), pair.modified_index)
        }
        Event::Progress(revision) | Event::Synced(revision) | Event::Resynced { revision, .. } => {
            format!("{name}\t\t{revision}")
        }
        _ => name.to_owned(),
    }
}

/// Runs the command for an event and waits for it. Its failure is reported and does not end the watch.
async fn execute(command: &str, store: &Variables, burst: &Burst, signals: &mut Signals) -> Result<(), Failure> {
    let Burst { event, pair, count, .. } = burst;
    let mut variables = store.clone();
    variables.push(("KVDB_EVENT", (*event).to_owned()));
    variables.push(("KVDB_KEY", key::shown(&pair.key).into_owned()));
    variables.extend([("KVDB_REVISION", pair.modified_index.to_string()), ("KVDB_COUNT", count.to_string())]);
    let (stdin, mut pipe) = std::io::pipe().map_err(|error| Failure::Io(format!("cannot run `{command}`"), error))?;
    let value = pair.value.clone();
    // Write from a separate thread, because the command may never read its stdin.
    std::thread::spawn(move || pipe.write_all(&value));
    let shell = ["sh", "-c", command].map(OsString::from);
    let mut job = Job::new(&shell, &variables, JobOptions::default(), Grace::SELF_HEALING);
    let fits = pair.value.len() <= VARIABLE_BYTES && !pair.value.contains(&0);
    job.raw_variable = Some(("KVDB_VALUE", fits.then(|| OsStr::from_bytes(&pair.value))));
    job.input = Some(OwnedFd::from(stdin).into());
    job.holds = false;
    let status = job.run(SelfHealing::new(std::future::pending()), signals).await?;
    if !status.success() && !signals.received {
        note(&format!("`{command}` for {} ended with {status}", key::shown(&pair.key)));
    }
    Ok(())
}
