//! A *link* is a connection on which the store has been opened. Opening checks the server, loads the script, and begins a new
//! epoch if writes may have been lost.
//!
//! Writes are lost when the server process changes, which closes all connections. It is therefore enough to check once per
//! connection that the process is the one that began the epoch. INFO identifies the process. For users who may not run INFO,
//! each epoch also loads a *marker* script. No other process has that script, because scripts are neither saved nor
//! replicated.
//!
//! A server that is demoted and promoted again loses writes too, but keeps its process and its connections. The script detects
//! that when a link is opened, and before it grants or renews a lock.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result, Revision};
use redis::{Cmd, cmd};

use crate::config::{Create, Settings};
use crate::connection::confirmation::{Confirmations, Witness};
use crate::connection::info::{HISTORY_BYTES, ServerInfo};
use crate::connection::primary::is_node;
use crate::connection::socket::Connection;
use crate::error::failed;
use crate::script::{Reply, ScriptRequest, Values, argument, source, text};

/// The revision of a store that does not exist.
pub(crate) const MISSING: Revision = Revision::new(1);

/// How long an old primary is assumed to issue revisions after a failover, in microseconds, like the revisions themselves. It
/// normally stops within seconds, but a partition can keep it going. A longer time only rejects more made-up watch positions.
const SPLIT_BRAIN_MICROS: u64 = 10 * 60 * 1_000_000;

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) connection: Connection,
    /// `None` if nobody can tell whether the server has been replaced.
    pub(crate) confirmations: Option<Arc<Confirmations>>,
    pub(crate) epoch: Epoch,
    /// The warning to give if the server might evict the store.
    pub(crate) eviction_risk: Option<Error>,
    /// The hashes of the two variants of the script.
    growing: String,
    other: String,
}

/// The epoch's fields in the store's header.
#[derive(Clone, Debug, Default)]
pub(crate) struct Epoch {
    /// Empty if the store does not exist.
    pub(crate) name: String,
    /// The id of the server process that began the epoch. Empty if it is not known.
    server: String,
    /// The hash of the marker script.
    marker: String,
    /// The recovery delay that the store has recorded.
    pub(crate) recorded_delay: Duration,
    /// The revision at which the store was created. Zero if it does not exist, or if its header has no `created` field.
    pub(crate) created: u64,
    /// The revision that began the epoch.
    first: u64,
    /// Whether the server has been promoted since the epoch began.
    is_promoted: bool,
}

impl Epoch {
    fn read(mut values: Values) -> Result<Self> {
        Ok(Self {
            name: values.text()?,
            server: values.text()?,
            marker: values.text()?,
            recorded_delay: Duration::from_millis(values.number()?),
            created: values.number()?,
            first: values.number()?,
            is_promoted: values.number()? == 1,
        })
    }

    /// Returns the highest revision that an earlier primary may have issued. The store's first epoch has no such primary.
    pub(crate) const fn doubted(&self) -> Revision {
        if self.first == self.created { Revision::ZERO } else { Revision::new(self.first + SPLIT_BRAIN_MICROS) }
    }
}

impl Link {
    /// Opens the store. `seen` is the highest revision that the handle has seen.
    pub(crate) async fn open(
        settings: &Settings,
        connection: Connection,
        seen: Revision,
        create: Create,
    ) -> Result<Self> {
        let (server, growing, other) = tokio::try_join!(
            ServerInfo::read(&connection),
            load(&connection, source(true)),
            load(&connection, source(false))
        )?;
        let witness = match settings.config.master_name {
            Some(_) => Some(Witness::Sentinels),
            None => is_node(&connection).then_some(Witness::Cluster),
        };
        let mut link = Self {
            connection,
            confirmations: witness.map(|witness| Arc::new(Confirmations::new(witness))),
            epoch: Epoch::default(),
            eviction_risk: server.check_eviction(&settings.config).err(),
            growing,
            other,
        };
        let mut request = open_request(settings, server.history_bytes());
        // Retry, because another client can begin an epoch concurrently, and that epoch may also lack writes that this client
        // has seen.
        for _ in 0..4 {
            let reply = Reply::read(link.connection.ask(&link.command(settings, &request, seen)).await?)?;
            if reply.status != "ok" {
                return Err(failed(&reply.status, reply.values)?);
            }
            link.epoch = Epoch::read(reply.values)?;
            let is_missing = link.epoch.name.is_empty();
            match create {
                Create::OnWrite if is_missing => return Ok(link),
                Create::Never if is_missing => {
                    let message =
                        "the database has no store, or the server has lost it; remove `create=false` to create it";
                    return Err(Error::new(ErrorKind::StoreNotFound, message));
                }
                // A handle that has seen its store creates it again, so that an empty restart causes no outage.
                _ if is_missing && seen <= MISSING => server.check_eviction(&settings.config)?,
                _ if is_missing || reply.revision < seen || link.epoch.is_promoted => {}
                _ if link.is_same_process(&server.run_id).await? => return Ok(link),
                _ => {}
            }
            let epoch = format!("{:016x}", rand::random::<u64>());
            let marker = load(&link.connection, marker(&epoch)).await?;
            request = open_request(settings, server.history_bytes());
            request.arguments.extend([argument(&server.run_id), argument(epoch), argument(marker)]);
        }
        Err(Error::new(ErrorKind::Unavailable, "the server keeps losing its data or its scripts"))
    }

    /// Recomputes the history limit on a full server, whose `maxmemory` may have changed or be hidden.
    pub(crate) async fn shrink_history(&self, settings: &Settings) -> Result<()> {
        let share = ServerInfo::read(&self.connection).await?.history_bytes().unwrap_or(*HISTORY_BYTES.start());
        let request = open_request(settings, Some(share));
        self.connection.ask(&self.command(settings, &request, Revision::ZERO)).await.map(drop)
    }

    /// Returns whether the process with the id `server` is the one that began the epoch.
    async fn is_same_process(&self, server: &str) -> Result<bool> {
        if server.is_empty() || self.epoch.server.is_empty() {
            let exists = self.connection.ask(cmd("SCRIPT").arg("EXISTS").arg(&self.epoch.marker)).await?;
            return Ok(Values::of(exists)?.number()? == 1);
        }
        if self.epoch.server == server {
            // Reload the marker, which SCRIPT FLUSH may have dropped.
            load(&self.connection, marker(&self.epoch.name)).await?;
        }
        Ok(self.epoch.server == server)
    }

    pub(crate) fn command(&self, settings: &Settings, request: &ScriptRequest, seen: Revision) -> Cmd {
        let mut command = Cmd::with_capacity(14 + request.arguments.len(), 320 + request.size());
        command.arg("EVALSHA").arg(if request.needs_room { &self.growing } else { &self.other });
        command.arg(settings.keys.len()).arg(&settings.keys).arg(request.command).arg(&self.epoch.name).arg(seen.get());
        let delay = settings.config.recovery_delay.saturating_add(settings.blind_time());
        command.arg(delay.as_nanos().div_ceil(1_000_000));
        for argument in &request.arguments {
            command.arg(&**argument);
        }
        command
    }
}

fn marker(epoch: &str) -> String {
    format!("return 'kvdb epoch {epoch}'")
}

async fn load(connection: &Connection, script: String) -> Result<String> {
    text(connection.ask(cmd("SCRIPT").arg("LOAD").arg(script)).await?)
}

fn open_request(settings: &Settings, history_share: Option<u64>) -> ScriptRequest {
    let bounds = [settings.config.history_bytes, history_share];
    let mut request = ScriptRequest::new("open", bounds.map(|bytes| bytes.map(argument).unwrap_or_default()).into());
    request.arguments.push(argument(settings.blind_time().as_millis()));
    request
}
