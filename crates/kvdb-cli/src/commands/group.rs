use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::recipes::{MemberRecord, Membership};
use serde_json::{Value, json};

use crate::child::Variables;
use crate::failure::Failure;
use crate::job::{self, Grace, Job, JobOptions};
use crate::output::{self, Output};
use crate::owned_key::{OwnedKeyOptions, held};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{Context, MissingFile};
use crate::{key, outage};

/// Join a group while a command runs, or list its members
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb group join workers --data 10.0.0.7:80 -- ./worker
  kvdb group list workers
  kvdb group watch workers --json

A group is a directory. Each member is a key GROUP/ID, which exists while its command runs.")]
pub(crate) struct Group {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run a command as a member of a group
    #[command(after_help = "\
Examples:
  kvdb group join workers -- ./worker
  kvdb group join workers --id $HOSTNAME --data 10.0.0.7:80 -- ./worker
  kvdb group join workers --id $HOSTNAME --force -- ./worker    take the id over

Others see the member before the command starts and until kvdb ends. After a crash of kvdb it expires within its TTL, on \
Consul within twice the TTL. The command gets its id in KVDB_MEMBER_ID.

If the group has a member with this id already, the command does not run: exit code 4. --force takes the id over. After a \
crash, the same command does not need --force: it waits until the old member has expired.

Exits with the code of the command. Signals reach the command as they would without kvdb; see `kvdb lock --help`. If kvdb itself \
is killed, the command gets TERM, and KILL 5 seconds later.")]
    Join(Join),
    /// Print the members: id, revision at which it joined, data
    #[command(visible_alias = "ls")]
    List(GroupName),
    /// Print the ids of the members, now and after every change, until Ctrl-C
    #[command(after_help = "\
A line has the number of members and their ids, separated by tabs. Several quick changes can be one line. With --json, a \
document has the members with their data.")]
    Watch(GroupName),
}

#[derive(Debug, Args)]
struct GroupName {
    #[arg(value_parser = key::parse)]
    group: String,
}

#[derive(Debug, Args)]
struct Join {
    #[arg(value_parser = key::parse)]
    group: String,
    /// The id of this member, without slashes [default: a random id]
    #[arg(long, value_parser = key::parse)]
    id: Option<String>,
    /// What others see of this member, such as its address
    #[arg(long, default_value = "", hide_default_value = true)]
    data: OsString,
    #[command(flatten)]
    owned: OwnedKeyOptions,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Group {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.coordinates = true;
        if matches!(self.action, Action::Join(_)) {
            context.missing_file = MissingFile::Create;
        }
        let (Action::Join(Join { group, .. }) | Action::List(GroupName { group }) | Action::Watch(GroupName { group })) =
            &self.action;
        context.subject = Some(Subject::Directory(group.clone()));
        context.outlasts_outages = !matches!(self.action, Action::List(_));
        let limit = if context.outlasts_outages { Duration::MAX } else { Duration::ZERO };
        let kv = outage::open(context, limit).await?;
        let out = context.out;
        // Signals are received only once the store is open: until then they end the process by themselves.
        match self.action {
            Action::Join(join) => join.run(kv, context.for_child(), &mut Signals::for_job()?).await,
            Action::List(GroupName { group }) => {
                for member in Membership::new(kv, &group).members().await? {
                    out.print(|| member_json(&member), || member_line(&member))?;
                }
                Ok(())
            }
            Action::Watch(GroupName { group }) => Signals::listen()?.end(watch(Membership::new(kv, &group), out)).await,
        }
    }
}

impl Join {
    async fn run(self, kv: &Handle, mut variables: Variables, signals: &mut Signals) -> Result<(), Failure> {
        let group = Membership::new(kv, &self.group);
        let join = async {
            if let Some(id) = &self.id {
                self.owned.report_wait(kv, &format!("{}{id}", key::directory(&self.group))).await;
            }
            let joined = group.join(self.id, Bytes::from(self.data.into_vec()), self.owned.lease()).await;
            joined.map_err(OwnedKeyOptions::explain)
        };
        let member = signals.interrupt(join).await?;
        let key = held(member.states(), member.id());
        variables.push(("KVDB_MEMBER_ID", member.id().to_owned()));
        let ended = Job::new(&self.command, &variables, self.job, Grace::SELF_HEALING).run(key, signals).await;
        let left = member.leave().await;
        let status = ended?;
        job::report_release("member", left);
        job::exit_like(status)
    }
}

async fn watch(group: Membership, out: Output) -> Result<(), Failure> {
    let mut changes = group.watch()?;
    while let Some(members) = crate::output::while_read(changes.next()).await? {
        let members = members?;
        out.print(
            || json!({ "members": members.iter().map(member_json).collect::<Vec<_>>() }),
            || {
                let ids = members.iter().map(|member| key::shown(&member.id));
                std::iter::once(members.len().to_string().into()).chain(ids).collect::<Vec<_>>().join("\t")
            },
        )?;
    }
    Ok(())
}

fn member_line(member: &MemberRecord) -> String {
    let (id, data) = (key::shown(&member.id), output::inline(&member.data));
    format!("{id}\t{}\t{data}", member.since)
}

fn member_json(member: &MemberRecord) -> Value {
    json!({ "id": key::shown(&member.id), "since": member.since, "data": output::value_json(&member.data) })
}
