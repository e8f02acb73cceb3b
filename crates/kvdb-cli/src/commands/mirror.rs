use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use kvdb::prelude::*;
use kvdb::recipes::{LeasedKeys, Mirror as Recipe, MirrorProgress, MirrorStage};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::lock::this_process;
use crate::dry_run::DryRun;
use crate::empty_directory::{self, USE_GET};
use crate::failure::Failure;
use crate::files::LeasedFlags;
use crate::foreign_data::ForeignData;
use crate::output::{Output, count_keys, note, set_field};
use crate::signals::Signals;
use crate::store::{Context, MissingFile, is_file, require_domain};
use crate::terminal::progress_bar;
use crate::two_stores::TwoStores;
use crate::{arguments, key, outage};

/// Keep a copy of a store up to date in another store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb mirror etcd://h1,h2,h3/app redb:app.redb          until Ctrl-C
  kvdb mirror consul://h1/app etcd://h2/app --once       copy once
  kvdb mirror redb:a.redb redb:b.redb --prefix config    only keys below config/
  kvdb mirror redb:a.redb redb:b.redb --dry-run          print what would change
  kvdb mirror redb:a.redb redb:b.redb --once --delete    delete other keys of TO

A mirror is a replica, not a backup: keys that FROM loses are deleted from TO. Stop the mirror before you restore FROM. If the \
mirror can prove that FROM has lost data, it deletes and overwrites nothing without --delete, but some restores leave no proof. \
Two-way mirroring is unsupported.

The command first compares the two stores and writes the differences to TO. Then it applies every change of FROM. A \
transaction of FROM is one transaction in TO, unless it is too large for TO. With --once, a key with a lease or a TTL gets the \
time that it has left; if a store cannot express that, add --skip-leased or --make-permanent. Without --once, its copy has \
a lease that the mirror renews, so it expires within one TTL after the mirror has ended or lost FROM. \
Keys are relative to the domain of their store.

TO also stores the revision that has been copied. After any interruption, the same command continues there. If the history \
of FROM does not reach back to it, the stores are compared again; from Consul, ZooKeeper and Redis they always are.

Without --delete, the command never deletes or overwrites a key that others wrote to TO. It fails if FROM has another value for \
such a key, and otherwise leaves the key alone. The first run and --compare also fail if FROM lacks such a key, and any run \
fails if FROM is empty and TO would lose its keys. Use --dry-run to list these keys.

Only one mirror at a time can write to TO. Another one waits for a short time and exits with 5. After a crash, the next \
mirror can start within a few seconds. Ctrl-C is safe at any time: exit code 0, or 130 with --once.

The mirror outlasts an outage of either store. With --once or --dry-run it gives up, after about a minute at most.

--store is not used. --domain applies to both stores, and a domain in a URI to its own.")]
pub(crate) struct Mirror {
    /// The URI of the store to read
    #[arg(value_name = "FROM")]
    from: String,
    /// The URI of the store to write
    #[arg(value_name = "TO")]
    to: String,
    /// Only the keys below this directory
    #[arg(long, value_name = "PREFIX", value_parser = key::parse_non_empty)]
    prefix: Option<String>,
    /// Exit when TO is a copy of FROM
    #[arg(long)]
    once: bool,
    /// Compare all keys, even if an earlier run can be continued. This can delete keys of TO: try --dry-run first
    #[arg(long)]
    compare: bool,
    /// Also delete and overwrite keys of TO that others wrote, or that FROM has lost
    #[arg(long)]
    delete: bool,
    /// Allow --delete if TO is a server without a domain
    #[arg(long, requires = "delete")]
    whole_store: bool,
    #[command(flatten)]
    leased: LeasedFlags,
    /// Print what would be created, overwritten and deleted in TO, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// How long after a crash the next mirror can start [default: 5s, or the nearest that TO allows]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    ttl: Option<Duration>,
    /// How long to wait for another mirror to end [default: a little longer than its TTL]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    wait: Option<Duration>,
}

impl Mirror {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.missing_file = if self.dry_run { MissingFile::Empty } else { MissingFile::Create };
        context.outlasts_outages = !self.dry_run;
        let stores = TwoStores::new(&self.from, &self.to)?;
        // Wait for both stores to come up, because logging in to etcd requires a reachable server.
        for uri in
            [&stores.first, &stores.second].into_iter().filter(|uri| !self.once && !self.dry_run && !is_file(uri))
        {
            let options = outage::report(context, uri, context.options(uri)?);
            let connect = async || {
                let kv = kvdb::connect_with(uri, options.clone()).await?;
                if context.timeout.is_some() {
                    outage::require_reply(kv.get("ready").await)?;
                }
                Ok(kv.close().await?)
            };
            outage::outlast(outage::start_limit(context), connect).await?;
        }
        let foreign = ForeignData::at(context, &stores.first)?;
        let [from, to] = context.two_stores(&stores).await?;
        if let Some(prefix) = &self.prefix {
            key::require_directory(from, prefix)?;
        }
        foreign.check_directory(from, self.prefix()).await?;
        if self.dry_run {
            empty_directory::explain_key(context, from, self.prefix(), USE_GET).await;
            return self.dry_run(from, to, context.out).await;
        }
        if self.delete && !self.whole_store && to.info().stored_name(self.prefix()).is_empty() {
            require_domain(to)?;
        }
        outage::outlast_recovery(context, to);
        let explain = async { empty_directory::explain(context, &[from], self.prefix(), USE_GET).await };
        self.mirror(from, to, context.out, explain).await
    }

    fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Runs the mirror, and `if_empty` once a comparison has counted no keys in the source.
    async fn mirror(&self, from: &Handle, to: &Handle, out: Output, if_empty: impl Future) -> Result<(), Failure> {
        let mut if_empty = Some(if_empty);
        // Signals are caught only from here on. An earlier signal ends the process directly.
        let mut signals = Signals::listen()?;
        let (send, mut steps) = mpsc::unbounded_channel();
        let run = async || {
            let send = send.clone();
            Ok(self.recipe(from, to).on_progress(move |step| drop(send.send(step.clone()))).run().await?)
        };
        let mut running = std::pin::pin!(outage::outlast(if self.once { Duration::ZERO } else { Duration::MAX }, run));
        let mut report = Report { bar: progress_bar(None, "keys"), last: MirrorProgress::default() };
        let mut on_step = async |step: MirrorProgress| {
            if let Some(explain) = if_empty.take_if(|_| step.total == Some(0)) {
                report.bar.finish_and_clear();
                explain.await;
            }
            report.step(step, out)
        };
        let ended = loop {
            tokio::select! {
                biased;
                signal = signals.next() => break Err(signal),
                Some(step) = steps.recv() => on_step(step).await?,
                ended = &mut running => break Ok(ended),
            }
        };
        while let Ok(step) = steps.try_recv() {
            on_step(step).await?;
        }
        report.bar.finish_and_clear();
        if !matches!(ended, Ok(Err(_))) {
            self.report_leased(report.last.leased);
        }
        match ended {
            Ok(ended) => report.end("done", &ended?, out),
            Err(signal) => {
                report.end("interrupted", &report.last, out)?;
                if self.once { Err(crate::signals::ended_by(signal)) } else { Ok(()) }
            }
        }
    }

    fn report_leased(&self, count: u64) {
        let keys = format!("{} with a lease or a TTL", count_keys(count));
        match self.leased.choice() {
            _ if count == 0 => {}
            LeasedKeys::Skip => note(&format!("left out {keys}")),
            LeasedKeys::Expire if !self.once => {
                note(&format!("found {keys}; their copies expire now that the mirror has ended"))
            }
            _ => {}
        }
    }

    async fn dry_run(&self, from: &Handle, to: &Handle, out: Output) -> Result<(), Failure> {
        let mirror = self.recipe(from, to);
        let mut changes = mirror.preview().await?;
        let mut dry_run = DryRun::new(out);
        while let Some(change) = changes.next().await? {
            dry_run.change(change.action, &change.key)?;
        }
        dry_run.finish()
    }

    fn recipe(&self, from: &Handle, to: &Handle) -> Recipe {
        let mut recipe = Recipe::new(from, to).prefix(self.prefix()).id(this_process());
        if self.once {
            recipe = recipe.once();
        }
        if self.compare {
            recipe = recipe.compare();
        }
        if self.delete {
            recipe = recipe.delete();
        }
        recipe = match self.leased.choice() {
            LeasedKeys::Skip => recipe.skip_leased(),
            LeasedKeys::MakePermanent => recipe.make_permanent(),
            _ => recipe,
        };
        if let Some(ttl) = self.ttl {
            recipe = recipe.ttl(ttl);
        }
        if let Some(wait) = self.wait {
            recipe = recipe.wait(wait);
        }
        // The progress bar needs the total.
        if stderr().is_terminal() { recipe.counted() } else { recipe }
    }
}

/// Prints a line for each stage, and a progress bar in between.
struct Report {
    bar: ProgressBar,
    last: MirrorProgress,
}

impl Report {
    fn step(&mut self, step: MirrorProgress, out: Output) -> Result<(), Failure> {
        if step.stage != self.last.stage {
            self.bar.suspend(|| out.print(|| progress_json(stage_name(&step.stage), &step), || stage_line(&step)))?;
            self.bar.finish_and_clear();
            self.bar = progress_bar(None, "keys");
        }
        if step.total != self.last.total {
            self.bar.finish_and_clear();
            self.bar = progress_bar(step.total, "keys");
        }
        match step.stage {
            MirrorStage::Copying(_) => self.bar.set_position(step.read),
            MirrorStage::Following => self.bar.set_position(step.copied + step.deleted),
            _ => {}
        }
        self.last = step;
        Ok(())
    }

    fn end(&self, how: &str, step: &MirrorProgress, out: Output) -> Result<(), Failure> {
        out.print(|| progress_json(how, step), || format!("{how} at revision {}: {}", step.revision, counts(step)))
    }
}

const fn stage_name(stage: &MirrorStage) -> &'static str {
    match stage {
        MirrorStage::Waiting { .. } => "waiting",
        MirrorStage::Copying(_) => "copying",
        MirrorStage::Following => "following",
        _ => "starting",
    }
}

fn stage_line(step: &MirrorProgress) -> String {
    let name = stage_name(&step.stage);
    match &step.stage {
        MirrorStage::Waiting { holder: Some(holder) } => format!("{name} for another mirror: {holder}"),
        MirrorStage::Waiting { holder: None } => format!("{name} for the lock of the target"),
        MirrorStage::Copying(reason) => format!("{name}: {}", reason.describe()),
        MirrorStage::Following => format!("{name} from revision {}: {}", step.revision, counts(step)),
        _ => name.to_owned(),
    }
}

fn counts(step: &MirrorProgress) -> String {
    format!("read {}, wrote {}, deleted {}, {} bytes", step.read, step.copied, step.deleted, step.bytes)
}

fn progress_json(name: &str, step: &MirrorProgress) -> Value {
    let mut json = json!({
        "stage": name,
        "read": step.read,
        "written": step.copied,
        "deleted": step.deleted,
        "bytes": step.bytes,
        "revision": step.revision,
    });
    match &step.stage {
        MirrorStage::Copying(reason) => set_field(&mut json, "reason", json!(reason.describe())),
        MirrorStage::Waiting { holder } => set_field(&mut json, "holder", json!(holder)),
        _ => {}
    }
    json
}
