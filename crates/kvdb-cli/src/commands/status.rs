use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use kvdb::backend::details;
use kvdb::internal::{has_healthy_majority, serves_reads};
use kvdb::prelude::*;
use kvdb::{Capabilities, Error, ErrorKind, MemberInfo};
use serde_json::json;

use super::cluster::{health_table, list_members, member_json};
use crate::arguments;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::store::Context;

const NO_QUORUM: &str = "UNHEALTHY: no quorum; nothing can be written";

/// Check the health of the store and its members
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb status
  kvdb status --within 500ms    slower members count as unhealthy
  kvdb status --json            one document: healthy, quorum, leader, members

Exits with 0 if the cluster is healthy, and with 1 if a member is not, there is no leader, or there is no quorum. It works \
without a quorum, except on an etcd with users: there a login needs a quorum.

If you may not list the members, it checks only the quorum, with a read of the key `ready`. Then it exits with 0 if there \
is a quorum, and `healthy` in JSON is null.

PostgreSQL, Redis, a file and memory have no members. They are healthy if a read of the key `ready` gets a reply, and `quorum` in \
JSON is null. Otherwise the command fails with the error of the store.")]
pub(crate) struct Status {
    /// How long a member may take to reply
    #[arg(long, default_value = "2s", value_parser = arguments::duration)]
    within: Duration,
}

#[derive(Debug, PartialEq, Eq)]
struct Health<'m> {
    healthy: bool,
    quorum: bool,
    leader: Option<&'m str>,
}

impl Status {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let kv = context.kv().await?;
        let out = context.out;
        if !kv.capabilities().contains(Capabilities::MEMBERS) {
            kv.get("ready").timeout(self.within).await?;
            if let Some(advice) = kv.info().detail(details::ADVICE) {
                note(advice);
            }
            return out.print(
                || json!({ "healthy": true, "quorum": null, "leader": null, "members": [] }),
                || "healthy: the store replies to a read".to_owned(),
            );
        }
        let members = match list_members(kv, Some(self.within)).await {
            Err(Failure::Store(denied)) if *denied.kind() == ErrorKind::PermissionDenied => {
                return quorum_only(kv, denied, out).await;
            }
            members => members?,
        };
        let mut health = Health::of(&members);
        // A member still votes even if it has an alarm or is unreachable from here.
        health.quorum = health.quorum || serves_reads(kv, self.within).await;
        out.print(
            || {
                json!({
                    "healthy": health.healthy,
                    "quorum": health.quorum,
                    "leader": health.leader,
                    "members": members.values().map(member_json).collect::<Vec<_>>(),
                })
            },
            || format!("{}\n{}", health_table(&members), health.text()),
        )?;
        if health.healthy { Ok(()) } else { Err(Failure::Exit(1)) }
    }
}

/// Prints the status for a user who may not list the members. A linearizable read succeeds only with a quorum.
async fn quorum_only(kv: &Handle, denied: Error, out: Output) -> Result<(), Failure> {
    let quorum = match kv.get("ready").await {
        Ok(_) => true,
        Err(error) if matches!(error.kind(), ErrorKind::NoQuorum | ErrorKind::Timeout) => false,
        Err(error) if *error.kind() == ErrorKind::PermissionDenied => return Err(denied.into()),
        Err(error) => return Err(error.into()),
    };
    note(denied.message());
    let text = if quorum { "there is a quorum; the health of the members is unknown" } else { NO_QUORUM };
    out.print(
        || json!({ "healthy": (!quorum).then_some(false), "quorum": quorum, "leader": null, "members": [] }),
        || text.to_owned(),
    )?;
    if quorum { Ok(()) } else { Err(Failure::Exit(1)) }
}

impl<'m> Health<'m> {
    fn of(members: &'m BTreeMap<u64, MemberInfo>) -> Self {
        let leader = members.values().find(|member| member.leader).map(|member| member.id.as_str());
        let quorum = has_healthy_majority(members);
        Self { healthy: quorum && members.values().all(|member| member.healthy), quorum, leader }
    }

    fn text(&self) -> &'static str {
        match self {
            Self { healthy: true, .. } => "healthy",
            Self { quorum: true, .. } => "UNHEALTHY: a member is down or has an alarm; there is a quorum",
            _ => NO_QUORUM,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is one member: `L`eader, `h`ealthy, `d`own, `n`ew healthy learner or `u`nhealthy learner.
    fn health(letters: &str) -> (bool, bool, bool) {
        let member = |letter| {
            let mut member = MemberInfo::default();
            member.leader = letter == 'L';
            member.healthy = "Lhn".contains(letter);
            member.learner = "nu".contains(letter);
            member
        };
        let members = (0..).zip(letters.chars().map(member)).collect();
        let health = Health::of(&members);
        (health.healthy, health.quorum, health.leader.is_some())
    }

    #[test]
    fn a_cluster_is_healthy_if_all_members_are_and_more_than_half_of_the_voters_are_a_quorum() {
        assert_eq!(health("Lhh"), (true, true, true));
        assert_eq!(health("L"), (true, true, true));
        assert_eq!(health("Lhd"), (false, true, true));
        assert_eq!(health("Ldd"), (false, false, true));
        assert_eq!(health("Lhdd"), (false, false, true));
        assert_eq!(health("hhh"), (false, false, false), "nobody leads");
        assert_eq!(health("Lhhu"), (false, true, true));
        assert_eq!(health("Lhdnnn"), (false, true, true), "learners do not vote");
        assert_eq!(health("Lddnnn"), (false, false, true), "learners do not vote");
    }
}
