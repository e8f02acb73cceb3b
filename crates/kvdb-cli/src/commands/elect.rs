use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use clap::Args;
use kvdb::Operation;
use kvdb::prelude::*;
use kvdb::recipes::{Campaign, Election, Leader};
use serde_json::{Value, json};

use super::lock::{this_process, while_reporting};
use crate::child::{self, Variables};
use crate::failure::Failure;
use crate::job::{self, Grace, Held, Job, JobOptions};
use crate::output::{self, Output, note};
use crate::signals::{RELOADING, Signals};
use crate::slashes::Subject;
use crate::store::{self, Context, MissingFile};
use crate::terminal::has_terminal;
use crate::{arguments, key, outage};

/// Run a command as the leader, or print who leads
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb elect scheduler -- ./scheduler    wait to become the leader, then run it
  kvdb elect scheduler --value 10.0.0.7:80 --again -- ./scheduler
                                         after a loss, campaign again
  kvdb elect scheduler                   who leads, now and after every change
  kvdb --store 'etcd://host?lock_layout=etcd' elect scheduler
                                         the leader that `etcdctl elect` elected

Without a command, it prints a line with the id of the leader, its token and its value, separated by tabs, or `nobody`, \
until Ctrl-C. Several quick changes can be one line.

With a command, kvdb exits with its code. KVDB_FENCING_TOKEN increases with every leader. A service that the command writes to \
can reject a smaller token than the last.

The command is ended before another candidate can lead. kvdb then exits with 1, or campaigns again with --again. \
`kvdb lock --help` has the exceptions, and says how signals reach the command. With --again and without a terminal, a \
candidate that waits ignores HUP, USR1 and USR2, so that a reload does not end it.")]
pub(crate) struct Elect {
    /// The name of the election; it is also the name of a lock that the leader holds
    #[arg(value_parser = key::parse)]
    name: String,
    /// What others see of the leader, such as its address
    #[arg(long, default_value = "", hide_default_value = true, requires = "command")]
    value: OsString,
    /// The name of this candidate [default: user, host and process]
    #[arg(long, requires = "command")]
    id: Option<String>,
    /// How long leadership outlives a crash [default: 16s]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, requires = "command")]
    ttl: Option<Duration>,
    /// The time between TERM and KILL [default: a quarter of the TTL]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, requires = "command")]
    grace: Option<Duration>,
    /// After a loss of leadership, campaign again and run the command again
    #[arg(long, requires = "command")]
    again: bool,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Elect {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.outlasts_outages = true;
        context.subject = Some(Subject::Lock(self.name.clone()));
        if self.command.is_empty() {
            let limit = outage::start_limit(context);
            let kv = outage::open(context, limit).await?;
            return Signals::listen()?.end(observe(Election::new(kv, &self.name), limit, context.out)).await;
        }
        context.missing_file = MissingFile::Create;
        context.require_store("a lock in a new file would exclude nobody")?;
        let mut signals = Signals::for_job()?;
        // Reload signals are meant for the child process. At a terminal, HUP means that the terminal closed.
        if self.again && !has_terminal() {
            signals.survived = RELOADING;
        }
        // If another process has the file open, wait for it, because that process is usually the leader.
        let open = outage::outlast(Duration::MAX, async || context.open_within(Duration::MAX).await);
        let kv = signals.interrupt(open).await?;
        let outcome = self.campaign(&kv, &context.for_child(), &mut signals).await;
        store::close(&kv, outcome).await
    }

    async fn campaign(&self, kv: &Handle, store: &Variables, signals: &mut Signals) -> Result<(), Failure> {
        let id = self.id.clone().unwrap_or_else(this_process);
        let election = Election::new(kv, &self.name).id(id.clone());
        let election = self.ttl.into_iter().fold(election, Election::ttl);
        let value = Bytes::copy_from_slice(self.value.as_bytes());
        let grace = Grace::of_lock(kv, self.ttl, self.grace)?;
        loop {
            let mut campaign = election.campaign(value.clone()).await?;
            let elected = while_reporting(kv, &self.name, 1, async { Ok(campaign.elected().await?) });
            let ended = match signals.interrupt(elected).await {
                Ok(fence) => self.lead(&mut campaign, &child::as_holder(store, &fence, &id), grace, signals).await,
                Err(failure) => Err(failure),
            };
            let resigned = campaign.resign().await;
            match ended {
                Err(Failure::Store(error))
                    if self.again && !signals.is_ending && *error.kind() == ErrorKind::LockLost =>
                {
                    note(&format!("{error}; campaigning again"));
                }
                ended => {
                    job::report_release("leadership", resigned);
                    return ended;
                }
            }
        }
    }

    /// Runs the command while this process leads.
    async fn lead(
        &self,
        campaign: &mut Campaign,
        variables: &Variables,
        grace: Grace,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let held = Leadership { name: &self.name, campaign };
        let status = Job::new(&self.command, variables, self.job, grace).run(held, signals).await?;
        // If leadership expired before the command ended by itself, the command was not protected.
        if !campaign.is_leader() {
            return Err(lost(&self.name));
        }
        job::exit_like(status)
    }
}

struct Leadership<'a> {
    name: &'a str,
    campaign: &'a mut Campaign,
}

impl Held for Leadership<'_> {
    fn name(&self) -> &str {
        self.name
    }

    fn valid_until(&self) -> Option<Instant> {
        self.campaign.valid_until()
    }

    fn reserved_until(&self) -> Option<Instant> {
        self.campaign.reserved_until()
    }

    async fn lost(&mut self) -> Failure {
        match self.campaign.next().await {
            Some(Err(error)) => error.into(),
            _ => lost(self.name),
        }
    }
}

fn lost(name: &str) -> Failure {
    let error = Error::new(ErrorKind::LockLost, "another process may lead now");
    error.with_operation(Operation::Lock).with_key(name).into()
}

async fn observe(election: Election, limit: Duration, out: Output) -> Result<(), Failure> {
    let mut leaders = outage::outlast(limit, async || Ok(election.observe().await?)).await?;
    while let Some(leader) = crate::output::while_read(leaders.next()).await? {
        let leader = leader?;
        out.print(|| json!({ "leader": leader.as_ref().map(leader_json) }), || leader_line(leader.as_ref()))?;
    }
    Ok(())
}

fn leader_line(leader: Option<&Leader>) -> String {
    let Some(leader) = leader else { return "nobody".to_owned() };
    let (id, value) = (output::inline(leader.id.as_bytes()), output::inline(&leader.value));
    format!("{id}\t{}\t{value}", leader.token)
}

fn leader_json(leader: &Leader) -> Value {
    json!({ "id": leader.id, "token": leader.token, "value": output::value_json(&leader.value) })
}
