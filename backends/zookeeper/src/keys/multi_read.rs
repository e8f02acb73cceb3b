//! Reads many nodes, splitting the reads into requests so that each reply's size is bounded.
//!
//! Since 3.8.8 and 3.9.7, a server has its own limits on a request's reads and on the size of its reply. It doesn't report them, so a
//! request that it refuses is split further.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Call;

use crate::config::REQUEST_BYTES;
use crate::connection::Client;
use crate::connection::wire::{Found, NodeRead};
use crate::error::{Cause, explain, mismatched};
use crate::znode::{Stat, path};

/// The limit on a reply's estimated size.
const REPLY_BYTES: usize = 16 << 20;

/// The default of the servers' `zookeeper.multiRead.maxOps`.
const USUAL_READS: usize = 1_000;

/// The encoded size of a result, excluding its data.
const RESULT_BYTES: usize = 96;

/// The assumed length of a child's name. A server only reports the number of children.
const NAME_BYTES: usize = 256;

/// How many stat requests are sent concurrently.
const STATS_AT_ONCE: usize = 256;

/// How many requests of [`read_in_parts`] are pending at once.
const PARTS_AT_ONCE: usize = 16;

/// While all values are below this share of the limit, a part takes only that share of the session's budget. The budget would
/// otherwise allow 64 reads in each round trip, which is too few for a distant server.
const SMALL_VALUE_SHARE: usize = 4;

/// One in this many of a lock's waiters is checked for its size. A sample of fixed size would often miss enough large
/// values in a long queue to exhaust the server's heap.
const SAMPLE_STEP: usize = 8;

/// The assumed size of each waiter, if no sampled waiter is larger. Only a large value, as in an election, exceeds this.
const WAITER_BYTES: usize = 2 << 10;

/// The encoded size of a read, excluding its path.
const READ_BYTES: usize = 16;

/// The fixed overhead of a multi-read request.
const FRAME_BYTES: usize = 64;

/// Returns how many values fit into one reply, however large they are.
pub(crate) fn reads_per_reply(value_bytes: usize) -> usize {
    (REPLY_BYTES / value_bytes).max(1)
}

pub(crate) struct Results {
    /// In the order of the reads.
    pub(crate) found: Vec<Found>,
    /// All reads fitted in one request, so they were one atomic step.
    pub(crate) at_once: bool,
}

async fn stats(client: &Client, paths: &[&str]) -> Result<Vec<Result<Option<Stat>, Cause>>> {
    let mut stats = Vec::with_capacity(paths.len());
    for paths in paths.chunks(STATS_AT_ONCE) {
        // Charge a full chunk as much as a full reply, so that only a few chunks queue up on the server.
        let bytes = paths.len() * (REPLY_BYTES / STATS_AT_ONCE);
        let replies = client.spend(bytes, || join_all(paths.iter().map(|path| client.exists(path)))).await?;
        if paths.len() == STATS_AT_ONCE {
            Gate::note_progress();
        }
        for stat in replies {
            match stat {
                Err(cause) if cause != Cause::NoAuth => return Err(explain(Call::Read, cause)),
                stat => stats.push(stat),
            }
        }
    }
    Ok(stats)
}

/// The expected size of a read's data.
struct Estimate<'a> {
    read: &'a NodeRead,
    bytes: usize,
}

/// Replaces each estimate with the node's size, which is zero if the node is absent or unreadable.
async fn measure(client: &Client, estimates: &mut [&mut Estimate<'_>]) -> Result<()> {
    let paths: Vec<&str> = estimates.iter().map(|estimate| estimate.read.path()).collect();
    for (estimate, stat) in estimates.iter_mut().zip(stats(client, &paths).await?) {
        estimate.bytes = match (estimate.read, stat) {
            (NodeRead::Children(_), Ok(Some(stat))) => stat.num_children.unsigned_abs() as usize * NAME_BYTES,
            (_, Ok(Some(stat))) => stat.data_length.unsigned_abs() as usize,
            _ => 0,
        };
    }
    Ok(())
}

fn is_waiter(read: &NodeRead) -> bool {
    matches!(read, NodeRead::Data(path) if path.contains("/_kvdb/lock/") && path::is_value_node(path))
}

/// Estimates each result's size. Queries the server, unless even the largest possible values would fit in one reply.
async fn sizes(client: &Client, reads: &[NodeRead]) -> Result<Vec<usize>> {
    let largest = |read: &NodeRead| if matches!(read, NodeRead::Stat(_)) { RESULT_BYTES } else { client.request_bytes };
    if reads.iter().map(largest).fold(0, usize::saturating_add) <= REPLY_BYTES {
        return Ok(reads.iter().map(largest).collect());
    }
    // Every waiter reads its lock's whole queue, so one request per node would make a long queue very slow.
    let mut estimates: Vec<_> = reads.iter().map(|read| Estimate { read, bytes: WAITER_BYTES }).collect();
    let mut positions = (0..SAMPLE_STEP).cycle();
    let (mut assumed, mut measured): (Vec<_>, Vec<_>) =
        estimates.iter_mut().partition(|estimate| is_waiter(estimate.read) && positions.next() != Some(0));
    measure(client, &mut measured).await?;
    let sample = measured.iter().filter(|estimate| is_waiter(estimate.read));
    // The largest size is zero if every sampled waiter has left, and then the others may still be large.
    let is_small = matches!(sample.map(|estimate| estimate.bytes).max(), Some(1..=WAITER_BYTES));
    let sizes = measured.iter().chain(&assumed).map(|estimate| estimate.bytes + RESULT_BYTES);
    if !is_small || sizes.fold(0, usize::saturating_add) > REPLY_BYTES {
        measure(client, &mut assumed).await?;
    }
    Ok(estimates.iter().map(|estimate| estimate.bytes + RESULT_BYTES).collect())
}

#[derive(Default)]
struct MultiRead<'a> {
    reads: Vec<&'a NodeRead>,
    bytes: usize,
    reply_bytes: usize,
}

impl MultiRead<'_> {
    /// Splits a request that the server has refused. Each part keeps the whole estimate, because it may have all large values.
    fn parts(&self) -> Result<impl DoubleEndedIterator<Item = Self>> {
        if let [read] = self.reads[..] {
            let path = read.path();
            let message = format!(
                "the server refuses to return the znode {path}: raise its `zookeeper.multiRead.maxResponseBytes`"
            );
            return Err(Error::new(ErrorKind::InvalidConfig, message));
        }
        let size = self.reads.len().div_ceil(2).clamp(1, USUAL_READS);
        Ok(self.reads.chunks(size).map(|reads| Self { reads: reads.to_vec(), ..*self }))
    }
}

async fn split<'a>(client: &Client, reads: &'a [NodeRead]) -> Result<Vec<MultiRead<'a>>> {
    let mut requests = Vec::new();
    let mut last = MultiRead::default();
    let sizes = sizes(client, reads).await?;
    for (read, reply_bytes) in reads.iter().zip(sizes) {
        let bytes = read.path().len() + READ_BYTES;
        let fits = FRAME_BYTES + last.bytes + bytes <= REQUEST_BYTES && last.reply_bytes + reply_bytes <= REPLY_BYTES;
        if !fits && !last.reads.is_empty() {
            requests.push(std::mem::take(&mut last));
        }
        last.reads.push(read);
        last.bytes += bytes;
        last.reply_bytes += reply_bytes;
    }
    requests.push(last);
    Ok(requests)
}

/// Returns `stat` with `mzxid` set to the node's last change. If the node has no data, changes to its children count too,
/// because they determine whether the plain layout lists it. Native value nodes have no children.
pub(crate) fn last_change(data: &[u8], mut stat: Stat) -> Stat {
    if data.is_empty() {
        stat.mzxid = stat.mzxid.max(stat.pzxid);
    }
    stat
}

fn unreadable(read: &NodeRead) -> Error {
    let path = read.path();
    Error::new(
        ErrorKind::PermissionDenied,
        format!("the user may not read the znode {path}; a list of a part without it works"),
    )
    .with_source(Cause::NoAuth)
}

/// Reads many nodes, in one step if they fit in one request and one reply.
pub(crate) async fn read_nodes(client: &Client, reads: &[NodeRead]) -> Result<Results> {
    send_all(client, split(client, reads).await?).await
}

/// Reads the data of one node. Returns `None` if it is absent.
pub(crate) async fn read_node(client: &Client, path: &str) -> Result<Option<(Bytes, Stat)>> {
    Ok(read_nodes(client, &[NodeRead::Data(path.to_owned())]).await?.found.pop().and_then(Found::data))
}

/// Sends one request after another, and splits those that the server refuses.
async fn send_all(client: &Client, mut unsent: Vec<MultiRead<'_>>) -> Result<Results> {
    let mut results = Results { found: Vec::new(), at_once: unsent.len() == 1 };
    unsent.reverse();
    while let Some(request) = unsent.pop() {
        match send(client, &request).await? {
            Some(found) => results.found.extend(found),
            None => {
                results.at_once = false;
                unsent.extend(request.parts()?.rev());
            }
        }
        if !results.at_once {
            Gate::note_progress();
        }
    }
    Ok(results)
}

/// Reads any number of nodes, but not atomically. It needs no sizes, because each request has only as many reads as fit into a
/// reply with the largest values.
pub(crate) async fn read_in_parts(client: &Client, reads: &[NodeRead]) -> Result<Vec<Found>> {
    let mut parts = reads.chunks(reads_per_reply(client.request_bytes));
    let is_long = parts.len() > PARTS_AT_ONCE;
    let mut found = Vec::with_capacity(reads.len());
    let mut pending = FuturesOrdered::new();
    // The largest value so far, or `None` before the first reply.
    let mut largest: Option<usize> = None;
    loop {
        while pending.len() < PARTS_AT_ONCE
            && let Some(part) = parts.next()
        {
            let is_small = largest.is_some_and(|largest| largest <= client.request_bytes / SMALL_VALUE_SHARE);
            let reply_bytes = part.len() * client.request_bytes / if is_small { SMALL_VALUE_SHARE } else { 1 };
            pending
                .push_back(send_all(client, vec![MultiRead { reads: part.iter().collect(), bytes: 0, reply_bytes }]));
        }
        let Some(Results { found: part, .. }) = pending.next().await.transpose()? else { return Ok(found) };
        let sizes = part.iter().map(|node| if let Found::Data(value, _) = node { value.len() } else { 0 });
        largest = largest.max(sizes.max());
        found.extend(part);
        if is_long {
            Gate::note_progress();
        }
    }
}

/// Reads many nodes in one step. Returns `None` if they do not fit.
pub(crate) async fn read_at_once(client: &Client, reads: &[NodeRead]) -> Result<Option<Vec<Found>>> {
    match split(client, reads).await?.as_slice() {
        [request] => send(client, request).await,
        _ => Ok(None),
    }
}

/// Returns whether the values in `found` are still current.
pub(crate) async fn is_current(client: &Client, reads: &[NodeRead], found: &[Found]) -> Result<bool> {
    let paths: Vec<&str> = reads.iter().map(NodeRead::path).collect();
    let stats = stats(client, &paths).await?;
    Ok(reads.iter().zip(found).zip(stats).all(|((read, found), now)| match (read, found, now) {
        (NodeRead::Stat(_), ..) | (_, Found::Failed(Cause::NoNode), Ok(None)) => true,
        (_, Found::Data(_, then), Ok(Some(now))) => now.mzxid <= then.mzxid,
        _ => false,
    }))
}

/// Returns `None` if the request exceeds a limit of the server. A result has failed only if its znode is absent, or if the user may
/// not read the znode of a [`NodeRead::Stat`].
async fn send(client: &Client, request: &MultiRead<'_>) -> Result<Option<Vec<Found>>> {
    let bytes = request.bytes + request.reply_bytes;
    let mut results = match client.spend(bytes, || client.multi_read(&request.reads)).await? {
        Err(Cause::BadArguments) => return Ok(None),
        results => results.map_err(|cause| explain(Call::Read, cause))?,
    };
    if results.len() != request.reads.len() {
        return Err(mismatched());
    }
    for (read, found) in request.reads.iter().zip(&mut results) {
        match found {
            Found::Data(data, stat) => *stat = last_change(data, *stat),
            Found::Children(_) | Found::Failed(Cause::NoNode) => {}
            Found::Failed(Cause::NoAuth) if matches!(read, NodeRead::Stat(_)) => {}
            Found::Failed(Cause::NoAuth) => return Err(unreadable(read)),
            Found::Failed(cause) => return Err(explain(Call::Read, *cause)),
        }
    }
    Ok(Some(results))
}
