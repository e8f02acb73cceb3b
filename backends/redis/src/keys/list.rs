//! Paginated lists. The script reads each page from the current state, which keeps calls short. The client then uses the log
//! to undo changes made since the first page, so that all pages show one snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use kvdb_core::{Capabilities, Change, Entry, Error, Key, KeyRange, Page, Result, Revision, Scan};
use kvdb_net::ByAge;

use crate::connection::client::Client;
use crate::keys::log;
use crate::keys::txn::{Listed, list_arguments, listed};
use crate::script::ScriptRequest;

/// The maximum number of keys and bytes per page.
const KEYS: usize = 1000;
const BYTES: usize = 1 << 20;

pub(crate) fn list(client: &Arc<Client>, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
    let list = List { client: Arc::clone(client), rest: Some(range.clone()), scan: scan.clone(), snapshot: None };
    Box::pin(stream::try_unfold(list, |mut list| async { Ok(list.next().await?.map(|page| (page, list))) }))
}

struct List {
    client: Arc<Client>,
    /// The keys that are not listed yet. `None` after the last page.
    rest: Option<KeyRange>,
    /// `scan.limit` is the number of entries that may still be returned.
    scan: Scan,
    /// `None` before the first page.
    snapshot: Option<ListSnapshot>,
}

/// The state that all pages show.
struct ListSnapshot {
    revision: Revision,
    count: Option<u64>,
    /// The log was read up to this revision.
    position: Revision,
    /// The entries at `revision` of the unlisted keys that have changed up to `position`.
    earlier: BTreeMap<Key, Option<Entry>>,
}

impl List {
    async fn next(&mut self) -> Result<Option<Page>> {
        if self.scan.read.at.is_some() {
            return Err(Error::unsupported(Capabilities::REVISION_READS));
        }
        while let Some(range) = self.rest.take() {
            let page = self.read(range).await?;
            if self.rest.is_none() || !page.entries.is_empty() || !page.names.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    async fn read(&mut self, range: KeyRange) -> Result<Page> {
        let left = self.scan.limit.unwrap_or(usize::MAX);
        let most = left.min(KEYS);
        let mut scan = self.scan.clone();
        scan.limit = Some(most);
        scan.page_bytes = scan.page_bytes.min(BYTES);
        // After the first page, `self.scan` has a limit, which disables the hint.
        let arguments = list_arguments(&range, &scan, ByAge::of(&self.scan));
        let reply = self.client.run(&ScriptRequest::new("page", arguments.into())).await?;
        let Listed { mut page, is_cut } = listed(reply.values, &scan, reply.revision)?;
        let last = page.names.last().or(page.entries.last().map(|entry| &entry.key));
        let has_more = is_cut || page.names.len() + page.entries.len() == most;
        let rest = last.filter(|_| has_more).map(|last| range.beyond(last.clone(), scan.reverse));
        let revision = page.revision;
        let first = || ListSnapshot { revision, count: page.count, position: revision, earlier: BTreeMap::new() };
        let snapshot = self.snapshot.get_or_insert_with(first);
        snapshot.follow_log(&self.client, &range, revision).await?;
        snapshot.restore(&mut page, rest.as_ref(), &scan);
        page.entries.truncate(left);
        page.names.truncate(left);
        let left = left - page.entries.len() - page.names.len();
        self.scan.limit = Some(left);
        self.rest = rest.filter(|_| left > 0);
        Ok(page)
    }
}

impl ListSnapshot {
    async fn follow_log(&mut self, client: &Arc<Client>, range: &KeyRange, until: Revision) -> Result<()> {
        while self.position < until {
            for written in log::after(client, self.position).await? {
                written.check_follows(self.position, client.doubted())?;
                self.position = written.revision;
                for change in written.changes.iter().filter(|change| range.contains(change.key().as_bytes())) {
                    let (Change::Put { previous, .. } | Change::Delete { previous, .. }) = change;
                    self.earlier.entry(change.key().clone()).or_insert_with(|| previous.clone());
                }
            }
        }
        Ok(())
    }

    /// Rolls a page back to the snapshot's revision. `rest` is the range that later pages cover.
    fn restore(&mut self, page: &mut Page, rest: Option<&KeyRange>, scan: &Scan) {
        page.revision = self.revision;
        page.count = self.count;
        let is_later = |(key, _): &(Key, _)| rest.is_some_and(|rest| rest.contains(key.as_bytes()));
        let (later, changed): (BTreeMap<_, _>, _) = std::mem::take(&mut self.earlier).into_iter().partition(is_later);
        self.earlier = later;
        if changed.is_empty() {
            return;
        }
        page.entries.retain(|entry| !changed.contains_key(&entry.key));
        page.names.retain(|key| !changed.contains_key(key));
        let existed = changed.into_values().flatten();
        if scan.keys_only {
            page.names.extend(existed.map(|entry| entry.key));
        } else {
            page.entries.extend(existed);
        }
        let order = |one: &Key, other: &Key| if scan.reverse { other.cmp(one) } else { one.cmp(other) };
        page.names.sort_by(order);
        page.entries.sort_by(|one, other| order(&one.key, &other.key));
    }
}
