mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use kvdb::{AdminReply, AdminRequest, CallOptions, MemberInfo};
use serde_json::json;

use crate::failure::Failure;
use crate::output::Output;
use crate::store::{Context, MissingFile, has_option};
pub(super) use table::{health_table, member_json, member_table};

/// List and change the members of a cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb cluster members
  kvdb cluster learner m4 10.0.0.4:2380    add a member that does not vote yet
  kvdb cluster promote 8e9e05c52164694d    let it vote when it is in sync
  kvdb cluster update m4 10.0.0.5:2380     change the address for its peers
  kvdb cluster remove m4 10.0.0.5          by name and host
  kvdb cluster remove --id 8e9e05c52164694d
  kvdb cluster defragment http://10.0.0.1:2379 --timeout 2m

On an etcd with users, only root can do this. Consul and ZooKeeper only list their members. `kvdb status` prints the health \
of each member.")]
pub(crate) struct Cluster {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the members: id, name, state and addresses
    Members,
    /// Add a voting member, and print the options to start it with
    Add(Member),
    /// Add a member that does not vote yet, and print the options to start it with
    Learner(Member),
    /// Let a learner vote; waits until it is in sync, up to --timeout
    Promote {
        /// The id of the learner, from `kvdb cluster members`
        #[arg(value_parser = id)]
        id: u64,
    },
    /// Remove a member; no error if it does not exist
    Remove {
        /// The name of the member
        #[arg(required_unless_present = "id", requires = "host")]
        name: Option<String>,
        /// Its host, or host:port, for peers; this finds a member without a name, which has not started yet
        #[arg(conflicts_with = "id")]
        host: Option<String>,
        /// Its id instead, from `kvdb cluster members`
        #[arg(long, conflicts_with = "name", value_parser = id)]
        id: Option<u64>,
    },
    /// Change the address of a member for its peers
    Update(Member),
    /// Shrink the database file of a member; it serves no requests meanwhile, up to --timeout [default: 60s]
    Defragment {
        /// The client URL of the member, from `kvdb cluster members`
        endpoint: String,
    },
    /// Print the endpoints that this command uses
    Endpoints,
}

#[derive(Debug, Args)]
struct Member {
    /// The name of the member
    name: String,
    /// Its host and port for peers [default port: 2380]
    #[arg(value_parser = peer_address)]
    host: (String, u16),
}

impl Cluster {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        // A file store has no cluster, so report that rather than a missing file.
        context.missing_file = MissingFile::Empty;
        let timeout = context.timeout;
        if matches!(self.action, Action::Defragment { .. }) && has_option(context.uri(), "timeout") {
            // `--timeout` limits the defragmentation, and the URI's `timeout` option limits all other calls.
            context.timeout = None;
        }
        let kv = context.kv().await?;
        let out = context.out;
        match self.action {
            Action::Members => {
                let members = list_members(kv, None).await?;
                out.list(members.values().map(member_json), || member_table(&members))
            }
            Action::Add(Member { name, host: (host, port) }) => {
                peer_urls(kv, AdminRequest::AddMember { host, port, name }, out).await
            }
            Action::Learner(Member { name, host: (host, port) }) => {
                peer_urls(kv, AdminRequest::AddLearner { host, port, name }, out).await
            }
            Action::Update(Member { name, host: (host, port) }) => {
                peer_urls(kv, AdminRequest::UpdateMember { host, port, name }, out).await
            }
            Action::Promote { id } => {
                kv.admin(AdminRequest::PromoteMember { id }).await?;
                out.print(|| json!({ "id": format!("{id:x}"), "promoted": true }), || format!("{id:x} votes"))
            }
            Action::Remove { id: Some(id), .. } => {
                kv.admin(AdminRequest::RemoveMemberById { id }).await?;
                out.print(|| json!({ "id": format!("{id:x}"), "removed": true }), || format!("removed {id:x}"))
            }
            Action::Remove { name, host, .. } => {
                let (name, host) = (name.unwrap_or_default(), host.unwrap_or_default());
                kv.admin(AdminRequest::RemoveMember { name: name.clone(), host }).await?;
                out.print(|| json!({ "name": name, "removed": true }), || format!("removed {name}"))
            }
            Action::Defragment { endpoint } => {
                let timeout = timeout.unwrap_or(AdminRequest::DEFRAGMENT_TIMEOUT);
                kv.admin(AdminRequest::Defragment { endpoint: endpoint.clone(), timeout }).await?;
                out.print(
                    || json!({ "endpoint": endpoint, "defragmented": true }),
                    || format!("defragmented {endpoint}"),
                )
            }
            Action::Endpoints => {
                let AdminReply::Endpoints(endpoints) = kv.admin(AdminRequest::Endpoints).await? else {
                    return Err(unexpected());
                };
                out.print(|| json!({ "endpoints": endpoints }), || endpoints.join("\n"))
            }
        }
    }
}

/// Lists the members. A member that doesn't reply within the given time is reported as unhealthy.
pub(super) async fn list_members(kv: &Handle, within: Option<Duration>) -> Result<BTreeMap<u64, MemberInfo>, Failure> {
    let mut options = CallOptions::default();
    // The call's own timeout must be longer than the wait for unresponsive members.
    options.timeout = within.map(|within| within.saturating_add(Duration::from_secs(5)));
    match kv.admin_opts(AdminRequest::ListMembers { within }, options).await? {
        AdminReply::Members(members) => Ok(members),
        _ => Err(unexpected()),
    }
}

async fn peer_urls(kv: &Handle, request: AdminRequest, out: Output) -> Result<(), Failure> {
    let AdminReply::PeerUrls(members) = kv.admin(request).await? else { return Err(unexpected()) };
    out.print(
        || json!({ "peer_urls": members }),
        || {
            let pairs = members.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
            format!("--initial-cluster-state existing --initial-cluster {}", pairs.collect::<Vec<_>>().join(","))
        },
    )
}

pub(super) fn unexpected() -> Failure {
    Failure::Store(Error::new(ErrorKind::Internal, "the store sent an unexpected reply; please report this"))
}

/// Parses the id of a member, which is hexadecimal.
fn id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| "write an id from `kvdb cluster members`".to_owned())
}

/// Parses `host:port`, `[::1]:port`, or a host alone.
fn peer_address(text: &str) -> Result<(String, u16), String> {
    const DEFAULT_PORT: u16 = 2380;
    if text.parse::<std::net::Ipv6Addr>().is_ok() || !text.rsplit(']').next().unwrap_or(text).contains(':') {
        return Ok((text.to_owned(), DEFAULT_PORT));
    }
    text.rsplit_once(':')
        .and_then(|(host, port)| Some((host.to_owned(), port.parse().ok().filter(|port| *port > 0)?)))
        .ok_or_else(|| "write host:port, such as 10.0.0.4:2380".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_address_is_a_host_and_a_port() {
        let read = |text: &str| peer_address(text).map(|(host, port)| format!("{host} {port}"));
        assert_eq!(read("10.0.0.4:2381").unwrap(), "10.0.0.4 2381");
        assert_eq!(read("node").unwrap(), "node 2380");
        assert_eq!(read("[::1]:2381").unwrap(), "[::1] 2381");
        assert_eq!(read("[::1]").unwrap(), "[::1] 2380");
        assert_eq!(read("::1").unwrap(), "::1 2380");
        for text in ["node:", "node:0", "node:x", "node:70000"] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_id_is_hexadecimal() {
        assert_eq!(id("8e9e05c52164694d"), Ok(0x8e9e_05c5_2164_694d));
        assert!(id("m1").is_err());
    }
}
