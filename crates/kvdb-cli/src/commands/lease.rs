use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvdb::prelude::*;
use serde_json::json;

use crate::failure::Failure;
use crate::output::{Output, count_keys, milliseconds};
use crate::store::{Context, MissingFile, parse};
use crate::{arguments, key};

/// Grant, keep alive, inspect and revoke leases
#[derive(Debug, Args)]
#[command(after_help = "\
A lease is a time to live that several keys share. It expires unless `keepalive` is called in time.

Examples:
  id=$(kvdb lease grant 30s)
  kvdb put session/42 here --lease $id
  kvdb lease keepalive $id    30 more seconds from now on
  kvdb lease list
  kvdb lease info $id
  kvdb lease revoke $id       delete its keys

Exits with 3 if the lease does not exist or has expired.")]
pub(crate) struct Lease {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Grant a lease and print its id
    Grant {
        /// The time to live
        #[arg(value_parser = arguments::duration)]
        ttl: Duration,
    },
    /// Restart the time to live of a lease, once
    Keepalive { id: LeaseId },
    /// End a lease and delete its keys
    Revoke { id: LeaseId },
    /// List the leases that have keys, with their numbers of keys
    #[command(visible_alias = "ls")]
    List,
    /// Print the remaining time of a lease, and its keys
    Info { id: LeaseId },
}

impl Lease {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        let out = context.out;
        match self.action {
            Action::Grant { ttl } => grant(ttl, context).await,
            Action::List => list(context.kv().await?, out).await,
            Action::Keepalive { id } => {
                let ttl = context.kv().await?.lease_keep_alive(&id, CallOptions::default()).await?;
                let json = || json!({ "lease": id.to_string(), "ttl_ms": milliseconds(ttl) });
                out.print(json, || format!("{id} expires in {ttl:?}"))
            }
            Action::Revoke { id } => {
                context.kv().await?.lease_revoke(&id, CallOptions::default()).await?;
                out.print(|| json!({ "lease": id.to_string(), "revoked": true }), || format!("revoked {id}"))
            }
            Action::Info { id } => info(&id, context.kv().await?, out).await,
        }
    }
}

async fn grant(ttl: Duration, context: &mut Context) -> Result<(), Failure> {
    context.missing_file = MissingFile::Create;
    // The store is not closed, because that would revoke the lease. A file must therefore sync the grant itself.
    let uri = parse(context.uri())?;
    if uri.is_file() && uri.option("durability") == Some("none") {
        // `durability=none` also turns off the default sharing.
        let uri = if uri.option("shared").is_none() { uri.set("shared", "false") } else { uri };
        context.store = Some(uri.without("durability").reveal());
    }
    let kv = context.open().await?;
    if !kv.capabilities().contains(Capabilities::SHARED_LEASES) {
        let message = "a lease of this store ends with the process that got it; `kvdb temp KEY -- COMMAND` keeps a key \
                       while a command runs";
        return Err(Failure::Refused { kind: "Unsupported", message: message.to_owned() });
    }
    let lease = kv.lease(ttl).await?;
    context
        .out
        .print(|| json!({ "lease": lease.id.to_string(), "ttl_ms": milliseconds(lease.ttl) }), || lease.id.to_string())
}

async fn list(kv: &Handle, out: Output) -> Result<(), Failure> {
    let mut leases: BTreeMap<String, u64> = BTreeMap::new();
    let mut pages = kv.list("").pages().await?;
    while let Some(page) = pages.next().await {
        for lease in page?.pairs.iter().filter_map(|pair| pair.lease.as_ref()) {
            *leases.entry(lease.to_string()).or_default() += 1;
        }
    }
    leases.iter().try_for_each(|(lease, keys)| {
        out.print(|| json!({ "lease": lease, "keys": keys }), || format!("{lease}\t{}", count_keys(*keys)))
    })
}

async fn info(id: &LeaseId, kv: &Handle, out: Output) -> Result<(), Failure> {
    let info = kv.lease_info(id, CallOptions::default()).await?;
    let keys = || info.keys.iter().map(|key| key::shown(key));
    out.print(
        || {
            json!({
                "lease": id.to_string(),
                "granted_ms": milliseconds(info.granted),
                "remaining_ms": milliseconds(info.remaining),
                "keys": keys().collect::<Vec<_>>(),
            })
        },
        || {
            let head = format!("{id}: {:?} of {:?} left", info.remaining, info.granted);
            keys().fold(head, |text, key| format!("{text}\n  {key}"))
        },
    )
}
