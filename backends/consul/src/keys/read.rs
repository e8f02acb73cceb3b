//! Reads of one key, of several at one revision, and of ranges.

use std::time::Duration;

use kvdb_core::backend::{Annotation, OWN_FLAGS};
use kvdb_core::{Consistency, Entry, Error, ErrorKind, Fetched, Key, KeyRange, Page, Read, Result, Revision, Scan};
use kvdb_net::pages;

use crate::connection::api::{Item, KvOp, TxnReply, txn_body};
use crate::connection::{ApiRequest, Reply};
use crate::error::{has_status, has_text, is_about_key, is_forbidden, operation_refused};
use crate::keys::transaction::{KeyState, state_in_refusal};
use crate::protocol::key_path::{common_prefix, encoded, key, name};
use crate::protocol::marker::is_marker;
use crate::state::Cluster;
use crate::state::sightings::RangeSnapshot;

/// The maximum number of attempts for a multi-key read. Each retry means that one of the keys was created or deleted.
const ROUNDS: usize = 8;

/// The maximum number of attempts for a list with a limit, before it falls back to reading the whole range.
const LIMITED_ROUNDS: usize = 3;

const STALE: &str = "stale";

fn mode(read: &Read) -> &'static str {
    match read.consistency {
        Consistency::Stale => STALE,
        _ => "consistent",
    }
}

/// Makes a query wait for a change above `index`, for at most `wait`.
pub(crate) struct Hold {
    pub(crate) index: u64,
    pub(crate) wait: Duration,
}

impl Cluster {
    /// Reads a key or prefix through `/v1/kv/`. Returns `None` if the agents do not accept `name` in a URL path.
    pub(crate) async fn read_key(&self, name: &str, query: &str, hold: Option<&Hold>) -> Result<Option<Reply>> {
        if self.path_part(name).await? != name {
            return Ok(None);
        }
        self.read_path(name, query, hold).await
    }

    /// Returns the longest leading part of `name` that the agents accept in a URL path. The first `%` costs a request to find out.
    async fn path_part<'a>(&self, name: &'a str) -> Result<&'a str> {
        let paths = &self.client.paths;
        let part = paths.part(name);
        if paths.accepts_percent.get().is_some() || !name.strip_prefix(part).is_some_and(|rest| rest.starts_with('%')) {
            return Ok(part);
        }
        // A second decoding fails on this path: see https://github.com/hashicorp/consul/issues/13236.
        let request = ApiRequest::get(format!("/v1/kv/{}%25zz?{STALE}", encoded(part)));
        let is_accepted = match Box::pin(self.client.send(&request)).await {
            Ok(_) => true,
            Err(error) if error == ErrorKind::PermissionDenied => true,
            Err(error) if has_text(&error, "unescaping") || is_about_key(&error) => false,
            Err(error) if has_status(&error, 400) || is_forbidden(&error) => false,
            Err(error) => return Err(error),
        };
        paths.accepts_percent.get_or_init(|| is_accepted);
        Ok(paths.part(name))
    }

    async fn read_path(&self, name: &str, query: &str, hold: Option<&Hold>) -> Result<Option<Reply>> {
        let path = format!("/v1/kv/{}?{query}", encoded(name));
        let request = match hold {
            Some(Hold { index, wait }) => {
                ApiRequest::get(format!("{path}&index={index}&wait={}ms", wait.as_millis())).held(*wait)
            }
            None => ApiRequest::get(path),
        };
        match self.client.send(&request).await {
            Err(error) if is_about_key(&error) && self.client.paths.refused(name) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Reads `prefix`, shortened if necessary to the part that the agents accept in a URL path.
    pub(crate) async fn read_prefix(&self, prefix: &str, query: &str, hold: Option<&Hold>) -> Result<Reply> {
        loop {
            if let Some(reply) = self.read_path(self.path_part(prefix).await?, query, hold).await? {
                return Ok(reply);
            }
        }
    }

    /// Sends a transaction that only reads.
    pub(crate) async fn read_in_txn(&self, ops: &[KvOp<'_>], mode: &str) -> Result<TxnReply> {
        let request = ApiRequest::put(format!("/v1/txn?{mode}"), txn_body(ops, &self.client.scope)?).repeatable();
        self.client.send(&request).await?.txn()
    }

    pub(crate) async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let (item, revision) = self.item(key, mode(read)).await?;
        let entry = item.map(Item::entry);
        self.keys.note_read(key, entry.as_ref());
        self.returned.note(revision.get());
        if mode(read) != STALE {
            self.sightings.note(&KeyRange::single(key.clone()), revision, entry.as_slice());
        }
        Ok(Fetched { entry, revision })
    }

    /// Returns a stored key, and a revision up to which the result reflects all writes.
    pub(crate) async fn item(&self, key: &Key, mode: &str) -> Result<(Option<Item>, Revision)> {
        let name = name(key);
        let before = self.last_index.get();
        let reply = if name.is_empty() { None } else { self.read_key(&name, mode, None).await? };
        let Some(reply) = reply else { return self.client.with_one_token(|| self.item_by_txn(&name, mode)).await };
        Ok((reply.list::<Item>()?.into_iter().next(), self.revision(mode, before, reply.index)))
    }

    /// Converts a reply's index to a revision. `before` is the handle's last index at the time the request was sent.
    fn revision(&self, mode: &str, before: u64, index: u64) -> Revision {
        self.last_index.saw(index);
        self.returned.note(index);
        let revision = if mode == STALE { index } else { index.max(before) };
        self.returned.note(revision);
        Revision::new(revision)
    }

    /// Uses a transaction to read a key that cannot appear in a URL. Transactions return no index, so if the handle has
    /// none yet, it first reads a nearby key.
    async fn item_by_txn(&self, name: &str, mode: &str) -> Result<(Option<Item>, Revision)> {
        let mut index = if mode == STALE { 0 } else { self.last_index.get() };
        if index == 0 {
            let near = self.client.paths.part(name);
            let near = if near.is_empty() { "_kvdb/deleted" } else { near };
            index = match self.read_key(near, mode, None).await {
                Ok(reply) => reply.map_or(0, |reply| reply.index),
                // The token may be allowed to read the key but nothing near it.
                Err(error) if *error.kind() == ErrorKind::PermissionDenied => 0,
                Err(error) => return Err(error),
            };
        }
        let mut reply = self.read_in_txn(&[KvOp::new("get", name)], mode).await?;
        let refusals = std::mem::take(&mut reply.errors);
        if let Some(item) = reply.into_items().into_iter().next() {
            let revision = Revision::new(index.max(item.modify_index));
            return Ok((Some(item), revision));
        }
        match refusals.first() {
            Some(refusal) if state_in_refusal(&refusal.what) == Some(KeyState::Absent) => {
                Ok((None, Revision::new(index)))
            }
            Some(refusal) => {
                Err(operation_refused(&refusal.what).unwrap_or_else(|| Error::invalid("Consul cannot store this key")))
            }
            // Consul leaves keys that the token may not read out of the results.
            None => Err(Error::new(ErrorKind::PermissionDenied, "the token may not read the key")),
        }
    }

    /// Returns every entry of a range at one index.
    pub(crate) async fn snapshot(&self, range: &KeyRange, mode: &str, hold: Option<&Hold>) -> Result<RangeSnapshot> {
        self.snapshot_for(range, &Scan::default(), mode, hold).await
    }

    /// Like [`Self::snapshot`], for a list. It applies the `wanted` and `annotations` of `scan`.
    async fn snapshot_for(
        &self,
        range: &KeyRange,
        scan: &Scan,
        mode: &str,
        hold: Option<&Hold>,
    ) -> Result<RangeSnapshot> {
        let before = self.last_index.get();
        let single = match range.as_single().map(name).filter(|name| !name.is_empty()) {
            Some(name) => self.read_key(&name, mode, hold).await?,
            None => None,
        };
        let listed = single.is_none();
        let reply = match single {
            Some(reply) => reply,
            None => self.read_prefix(common_prefix(range), &format!("recurse&{mode}"), hold).await?,
        };
        let wanted = if scan.wanted.is_empty() { std::slice::from_ref(range) } else { &scan.wanted };
        self.check_list(range, wanted, &reply).await?;
        let shown = |key: &Key| range.contains(key.as_bytes()) && !is_marker(key.as_bytes());
        let items = reply.list::<Item>()?;
        if let Some(annotations) = &scan.annotations {
            for item in items.iter().filter(|item| !OWN_FLAGS.contains(&item.flags)) {
                annotations.add(key(item.key.clone()), Annotation::Flags(item.flags));
            }
        }
        let mut entries: Vec<Entry> = items.into_iter().map(Item::entry).filter(|entry| shown(&entry.key)).collect();
        if !entries.is_sorted_by(|one, other| one.key < other.key) {
            entries.sort_by(|one, other| one.key.cmp(&other.key));
        }
        let revision = self.revision(mode, before, reply.index);
        let empty_list = listed && reply.status == 404;
        Ok(RangeSnapshot { index: reply.index, revision, entries, empty_list, listed, bytes: reply.body.len() })
    }

    /// Returns how long a watch must pause after reading `bytes` to stay within `watch_rate`.
    pub(crate) fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64).checked_div(self.client.config.watch_rate).unwrap_or_default()
    }

    /// Checks whether a list is empty only because the token may not read it. A plain read of the prefix shows that. If
    /// no URL can contain the prefix, a check in a transaction does.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the token may not read below the range's prefix.
    pub(crate) async fn check_readable(&self, range: &KeyRange) -> Result<()> {
        let prefix = common_prefix(range);
        let near = if prefix.is_empty() { "_kvdb/deleted" } else { prefix };
        if self.read_key(near, STALE, None).await?.is_some() {
            return Ok(());
        }
        let check = KvOp { index: Some(1), ..KvOp::new("check-index", near) };
        match self.read_in_txn(&[check], STALE).await {
            Err(error) if error == ErrorKind::InvalidArgument || is_forbidden(&error) => Ok(()),
            reply => reply?.check(),
        }
    }

    /// Returns the names of a range at one index.
    async fn names(&self, range: &KeyRange, mode: &str) -> Result<(Vec<Key>, Revision)> {
        let before = self.last_index.get();
        let reply = self.read_prefix(common_prefix(range), &format!("keys&{mode}"), None).await?;
        self.check_list(range, std::slice::from_ref(range), &reply).await?;
        let names: Vec<String> = reply.list()?;
        let shown = |key: &Key| range.contains(key.as_bytes()) && !is_marker(key.as_bytes());
        let mut names: Vec<Key> = names.into_iter().map(key).filter(shown).collect();
        names.sort();
        Ok((names, self.revision(mode, before, reply.index)))
    }

    /// Reads the whole range at once and splits it into pages.
    pub(crate) async fn pages(&self, range: &KeyRange, scan: &Scan) -> Result<Vec<Page>> {
        self.client.with_one_token(|| self.pages_once(range, scan)).await
    }

    async fn pages_once(&self, range: &KeyRange, scan: &Scan) -> Result<Vec<Page>> {
        let mode = mode(&scan.read);
        if let Some(limit) = scan.limit.filter(|_| !scan.keys_only && !scan.count_only && !scan.total && mode != STALE)
            && range.as_single().is_none()
            && let Some((entries, revision)) = self.first_entries(range, limit, scan).await?
        {
            return Ok(pages(revision, entries, Vec::new(), scan));
        }
        let (revision, entries, names) = if scan.keys_only || scan.count_only {
            let (names, revision) = self.names(range, mode).await?;
            (revision, Vec::new(), names)
        } else {
            let snapshot = self.snapshot_for(range, scan, mode, None).await?;
            if mode != STALE && scan.wanted.is_empty() {
                self.sightings.note(range, snapshot.revision, &snapshot.entries);
            }
            (snapshot.revision, snapshot.entries, Vec::new())
        };
        if entries.is_empty() && names.is_empty() {
            self.check_readable(range).await?;
        }
        Ok(pages(revision, entries, names, scan))
    }

    /// Returns the first entries of a range at one index, in key order. Consul cannot limit a list, so this reads all names
    /// and then the values. Returns `None` if the whole range is cheaper to read, or if the first keys keep changing.
    async fn first_entries(
        &self,
        range: &KeyRange,
        limit: usize,
        scan: &Scan,
    ) -> Result<Option<(Vec<Entry>, Revision)>> {
        'again: for _ in 0..LIMITED_ROUNDS {
            let (names, revision) = self.names(range, mode(&scan.read)).await?;
            if limit >= names.len() / 2 {
                break;
            }
            let skipped = if scan.reverse { names.len() - limit } else { 0 };
            let names: Vec<Key> = names.into_iter().skip(skipped).take(limit).collect();
            let mut entries = Vec::with_capacity(limit);
            for names in names.chunks(self.client.config.max_txn_ops) {
                let all = match self.get_by_txn(names).await {
                    Err(error) if matches!(error.kind(), ErrorKind::TooLarge { .. }) => None,
                    all => all?,
                };
                let Some(all) = all else { return Ok(None) };
                for fetched in all {
                    // If the key has not been written since the names were read, it had this value at that revision.
                    let Some(entry) = fetched.entry.filter(|entry| entry.modified <= revision) else { continue 'again };
                    entries.push(entry);
                }
            }
            return Ok(Some((entries, revision)));
        }
        Ok(None)
    }

    /// Reads several keys at one revision. Returns `None` if they do not fit in one transaction, or keep being created
    /// and deleted.
    pub(crate) async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        self.client.with_one_token(|| self.get_by_txn(keys)).await
    }

    async fn get_by_txn(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        if keys.len() > self.client.config.max_txn_ops {
            return Ok(None);
        }
        // Reading an absent key fails the whole transaction. So each key is either read, or checked to be absent.
        let mut present = vec![true; keys.len()];
        for _ in 0..ROUNDS {
            let verbs = present.iter().map(|present| if *present { "get" } else { "check-not-exists" });
            let ops: Vec<_> = verbs.zip(keys).map(|(verb, key)| KvOp::new(verb, name(key))).collect();
            let before = self.last_index.get();
            let reply = self.read_in_txn(&ops, "consistent").await?;
            if reply.is_committed {
                return self.fetched(keys, &present, reply.into_items(), before);
            }
            for refusal in reply.errors {
                if let Some(error) = operation_refused(&refusal.what) {
                    return if error == ErrorKind::PermissionDenied {
                        self.get_and_check(keys).await
                    } else {
                        Err(error)
                    };
                }
                match (state_in_refusal(&refusal.what), present.get_mut(refusal.op_index)) {
                    (Some(state), Some(present)) => *present = state != KeyState::Absent,
                    _ => return Ok(None),
                }
            }
        }
        Ok(None)
    }

    /// Returns the index of a transaction that has read `items`, since Consul reports none. The read reflects every write up to
    /// `before`, and up to the highest modify index in its results.
    pub(super) fn index_of(&self, items: &[Item], before: u64) -> u64 {
        let index = items.iter().map(|item| item.modify_index).fold(before, u64::max);
        self.last_index.saw(index);
        self.returned.note(index);
        index
    }

    fn fetched(&self, keys: &[Key], present: &[bool], items: Vec<Item>, before: u64) -> Result<Option<Vec<Fetched>>> {
        let index = self.index_of(&items, before);
        if index == 0 {
            return Ok(None);
        }
        let mut items = items.into_iter();
        let fetched = keys.iter().zip(present).map(|(key, present)| {
            // Results come in the order of the reads. A key that the token may not read has none.
            let item = if *present { items.next() } else { None };
            if *present && item.as_ref().is_none_or(|item| item.key != name(key)) {
                return Err(Error::new(ErrorKind::PermissionDenied, "the token may not read the key"));
            }
            let entry = item.map(Item::entry);
            self.keys.note_read(key, entry.as_ref());
            Ok(Fetched { entry, revision: Revision::new(index) })
        });
        fetched.collect::<Result<_>>().map(Some)
    }
}
