//! Lists a range in pages of roughly equal size, all at one revision. The next page is prefetched while the caller
//! processes the current one.

use std::sync::Arc;

use etcd_client::proto::PbRangeResponse;
use etcd_client::{GetOptions, SortOrder, SortTarget};
use futures_core::stream::BoxStream;
use futures_util::future::BoxFuture;
use futures_util::{poll, stream};
use kvdb_core::{Key, KeyRange, Page, Result, Revision, Scan};
use kvdb_net::{ByAge, Call};

use crate::connection::cluster::Cluster;
use crate::convert::{entry, shown};
use crate::error::error;
use crate::keys::range::{Span, start_key};
use crate::keys::read::{ReadMode, explain, get};

/// The bounds for the number of keys in the first page, which requests one key per kilobyte of page size. Most lists
/// fit in that page. Other etcd clients request all keys in one call.
const FIRST: std::ops::RangeInclusive<usize> = 256..=16_000;
/// The maximum factor by which the key count grows from one page to the next. Growth is limited because large values can follow
/// small ones. A few large pages are faster than many small ones, because etcd counts all remaining keys for each page.
const GROWTH: usize = 64;
/// If a page is too large, its key count is divided by this and it is requested again.
const SHRINK: usize = 8;
/// A reply may be this many times larger than the page size. If it is larger still, it is requested again in smaller
/// pieces.
const SLACK: usize = 4;
/// About how many bytes etcd adds to a key and value.
const ROW_BYTES: usize = 32;

/// Returns the options for a list in a transaction, which is one page.
pub(crate) fn scan_options(scan: &Scan) -> GetOptions {
    let mut options = GetOptions::new();
    if let Some(at) = scan.read.at {
        options = options.with_revision(crate::convert::number(at).max(1));
    }
    shape(options, scan, scan.limit)
}

fn shape(mut options: GetOptions, scan: &Scan, limit: Option<usize>) -> GetOptions {
    // For etcd, a limit of 0 means no limit.
    if scan.count_only || limit == Some(0) {
        return options.with_count_only();
    }
    if scan.keys_only {
        options = options.with_keys_only();
    }
    if let Some(ByAge { keys, until, is_oldest }) = ByAge::of(scan) {
        // etcd filters and sorts the whole range before it applies the limit. Such a list is one page.
        let options = options.with_max_create_revision(crate::convert::number(until).max(1));
        let options =
            options.with_sort(SortTarget::Create, if is_oldest { SortOrder::Ascend } else { SortOrder::Descend });
        return options.with_limit(i64::try_from(keys).unwrap_or(i64::MAX));
    }
    if scan.reverse {
        // etcd reads all remaining keys before it sorts them, whatever the limit is.
        options = options.with_sort(SortTarget::Key, SortOrder::Descend);
    }
    options.with_limit(limit.map_or(0, |limit| i64::try_from(limit).unwrap_or(i64::MAX)))
}

pub(crate) fn page_of(mut response: PbRangeResponse, scan: &Scan, revision: Revision) -> Page {
    if ByAge::of(scan).is_some() {
        response.kvs.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    }
    let count = (scan.total || scan.count_only).then_some(u64::try_from(response.count).unwrap_or_default());
    let mut page = Page { count, revision, ..Page::default() };
    if scan.keys_only {
        page.names = response.kvs.into_iter().map(|kv| Key::new(kv.key)).collect();
    } else {
        page.entries = response.kvs.into_iter().map(entry).collect();
    }
    page
}

pub(crate) fn list(cluster: &Arc<Cluster>, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
    let cluster = Arc::clone(cluster);
    let Some(span) = Span::of(range) else {
        return Box::pin(stream::once(empty_page(cluster, start_key(range), scan.clone())));
    };
    let lister = Lister { cluster, scan: scan.clone(), left: scan.limit.unwrap_or(usize::MAX), count: None };
    let keys = (scan.page_bytes / 1_000).clamp(*FIRST.start(), *FIRST.end());
    let first = lister.ask(span, ReadMode::of(&scan.read), keys);
    Box::pin(stream::try_unfold(Some((lister, first)), |state| async {
        let Some((mut lister, pending)) = state else { return Ok(None) };
        let (page, next) = lister.page(pending.await?).await?;
        Ok(Some((page, next.map(|next| (lister, next)))))
    }))
}

/// Returns the page of a range that cannot contain a key. It reads `key` only to get the store's revision.
async fn empty_page(cluster: Arc<Cluster>, key: Vec<u8>, scan: Scan) -> Result<Page> {
    let revision = get(&*cluster.client()?, &Key::new(key), &scan.read).await?.revision;
    Ok(page_of(PbRangeResponse::default(), &scan, revision))
}

/// A pending page request.
type Asked = BoxFuture<'static, Result<Reply>>;

struct Reply {
    response: PbRangeResponse,
    /// The part of the range that was requested.
    span: Span,
    /// The number of keys that were requested.
    asked: usize,
}

struct Lister {
    cluster: Arc<Cluster>,
    scan: Scan,
    left: usize,
    /// The number of keys in the whole range, from the first page.
    count: Option<u64>,
}

impl Lister {
    /// Converts a reply to a page, and requests the next page if there is one.
    async fn page(&mut self, Reply { response, span, asked }: Reply) -> Result<(Page, Option<Asked>)> {
        self.cluster.client()?;
        let more = response.more && !response.kvs.is_empty() && ByAge::of(&self.scan).is_none();
        let revision = match self.scan.read.at {
            Some(at) => at,
            None => shown(response.header.as_ref())?,
        };
        self.left = self.left.saturating_sub(response.kvs.len());
        let rows = response.kvs.len().max(1);
        let size: usize = response.kvs.iter().map(|kv| kv.key.len() + kv.value.len() + ROW_BYTES).sum();
        let mut page = page_of(response, &self.scan, revision);
        page.count = page.count.map(|count| *self.count.get_or_insert(count));
        let last = page.entries.last().map(|entry| &entry.key).or(page.names.last());
        let rest = last.filter(|_| more && self.left > 0).and_then(|last| span.beyond(last, self.scan.reverse));
        // All further pages are read at the same revision.
        self.scan.read.at = Some(revision);
        let Some(rest) = rest else { return Ok((page, None)) };
        let fitting = self.scan.page_bytes.max(1) / (size / rows).max(1);
        let keys = fitting.clamp(1, asked.saturating_mul(GROWTH));
        let mut next = self.ask(rest, ReadMode::pinned(revision), keys);
        // Polling once sends the request. If the reply is already there, it is kept for the next call.
        if let std::task::Poll::Ready(reply) = poll!(&mut next) {
            next = Box::pin(std::future::ready(reply));
        }
        Ok((page, Some(next)))
    }

    /// Requests at most `keys` keys of a span, or fewer if they are much larger than expected.
    fn ask(&self, span: Span, mut mode: ReadMode, keys: usize) -> Asked {
        let (cluster, scan, left) = (Arc::clone(&self.cluster), self.scan.clone(), self.left);
        let bytes = scan.page_bytes.saturating_mul(SLACK).max(4 << 20);
        Box::pin(async move {
            let mut asked = keys.min(left);
            loop {
                let client = cluster.client()?;
                let options = shape(mode.options(), &scan, Some(asked)).with_range(span.end.clone());
                let bound = if asked > 1 { bytes } else { usize::MAX };
                let kv = || client.etcd.kv_client().max_decoding_message_size(bound);
                let get = || async { kv().get(span.key.clone(), Some(options.clone())).await };
                match client.router.failover.repeat(get).await {
                    Ok(response) => return Ok(Reply { response: response.0, span, asked }),
                    Err(source) if asked > 1 && is_too_long(&source) => asked = (asked / SHRINK).max(1),
                    Err(source) => {
                        let failed = error(Call::Read, source);
                        if !mode.freshen(&failed) {
                            return Err(explain(&client, span.key, scan.read.at, failed).await);
                        }
                    }
                }
            }
        })
    }
}

/// Returns whether the client rejected a reply as too large before reading it. etcd uses the same code for its own
/// errors, so only the message distinguishes them.
fn is_too_long(source: &etcd_client::Error) -> bool {
    matches!(source, etcd_client::Error::GRpcStatus(status) if status.message().contains("message length too large"))
}
