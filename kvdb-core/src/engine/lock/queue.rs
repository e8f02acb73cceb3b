//! A lock's queue: where waiters are stored, how they are ordered, and which waiters block each other.
//!
//! | layout | a waiter's key | its value |
//! |---|---|---|
//! | `kvdb`, `portworx` | `<domain>/_kvdb/lock/<name>/_kvdb/<unique id>` | JSON, see [`WaiterRecord`] |
//! | `etcd` | `<domain>/<name>/<lease id in hexadecimal>` | the same JSON, or the plain value of a candidate |
//!
//! The queue is ordered by creation revision, and the first waiter holds the lock. Nobody can overtake, so a waiter only
//! waits for earlier waiters to leave.
//!
//! The `etcd` layout matches the Go package `go.etcd.io/etcd/client/v3/concurrency`, where every key below `<name>/` is
//! a waiter, at any depth. The value is empty for that package's `Mutex` and for `etcdctl lock`. For an `Election`, it
//! is the proclaimed value.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::delay::RESERVATIONS;
use super::wait::Blockers;
use crate::key_text::short;
use crate::random::Generator;
use crate::types::in_json::{from_base64, to_base64};
use crate::types::{LockPurpose, to_json};
use crate::{Entry, Error, ErrorKind, Key, KeyRange, LeaseId, LockHolder, LockMode, Result, Retry, Revision};

/// The value of a waiter's key.
#[derive(Debug, Serialize, Deserialize)]
struct WaiterRecord {
    id: String,
    /// Milliseconds since 1970 by the waiter's clock.
    since: u64,
    #[serde(default, skip_serializing_if = "LockMode::is_exclusive")]
    mode: LockMode,
    #[serde(
        default,
        skip_serializing_if = "Bytes::is_empty",
        serialize_with = "to_base64",
        deserialize_with = "from_base64"
    )]
    value: Bytes,
    /// Omitted if `value` implies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    purpose: Option<LockPurpose>,
}

impl WaiterRecord {
    /// Encodes the record of a waiter that enters the queue now.
    fn encode(id: &str, mode: LockMode, purpose: LockPurpose, value: &Bytes, now: SystemTime) -> Result<Bytes> {
        let since = now.duration_since(UNIX_EPOCH);
        let since = since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        let is_shown = mode.is_exclusive() || purpose == LockPurpose::Shard;
        let purpose = (is_shown && purpose != LockPurpose::implied_by(value)).then_some(purpose);
        to_json(&Self { id: id.to_owned(), since, mode, value: value.clone(), purpose })
    }

    fn decode(waiter: &Entry) -> Result<LockHolder> {
        let record: Self = serde_json::from_slice(&waiter.value).map_err(|source| {
            Error::new(ErrorKind::InvalidLock, "a key in the lock's queue was not written by this library")
                .with_source(source)
        })?;
        Ok(LockHolder {
            id: record.id,
            since: Some(UNIX_EPOCH + Duration::from_millis(record.since)),
            token: waiter.created,
            mode: record.mode,
            purpose: record.purpose.unwrap_or(LockPurpose::implied_by(&record.value)),
            value: record.value,
        })
    }

    /// The mode of a waiter. A record that cannot be read, such as one of a newer version, counts as exclusive.
    fn mode(waiter: &Entry) -> LockMode {
        #[derive(Deserialize)]
        struct Mode {
            #[serde(default)]
            mode: LockMode,
        }
        serde_json::from_slice::<Mode>(&waiter.value).map_or(LockMode::Exclusive, |record| record.mode)
    }
}

/// The keys of one attempt to enter a queue.
#[derive(Clone, Debug)]
pub(super) struct WaiterKeys {
    pub(super) waiter: Key,
    /// Creating this key, below `void/`, makes the attempt fail no matter how late it reaches the store.
    pub(super) cancel: Key,
}

impl WaiterKeys {
    /// The keys of a waiter with this id, in kvdb's layout.
    pub(super) fn new(directory: &str, id: &str) -> Self {
        Self { waiter: Key::from(format!("{directory}{id}")), cancel: Key::from(format!("{directory}void/{id}")) }
    }
}

/// The directory of a lock's waiters.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    prefix: String,
    /// Whether the layout is `etcd`, in which other programs also add waiters.
    is_foreign: bool,
}

impl Directory {
    pub(super) const fn kvdb(prefix: String) -> Self {
        Self { prefix, is_foreign: false }
    }

    pub(super) const fn etcd(prefix: String) -> Self {
        Self { prefix, is_foreign: true }
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::prefix(self.prefix.as_bytes())
    }

    /// The keys of a waiter with a dedicated lease.
    pub(super) fn keys_of(&self, lease: &LeaseId, random: &Generator) -> WaiterKeys {
        match lease {
            LeaseId::Number(number) if self.is_foreign => {
                let waiter = Key::from(format!("{}{number:x}", self.prefix));
                // Revoking the lease makes a late write fail, so no other key is needed for that.
                WaiterKeys { cancel: waiter.clone(), waiter }
            }
            _ => WaiterKeys::new(&self.prefix, &random.unique_id()),
        }
    }

    /// Whether a key in the directory belongs to a waiter.
    pub(super) fn is_waiter(&self, key: &Key) -> bool {
        self.is_foreign || key.as_bytes().get(self.prefix.len()..).is_some_and(|rest| !rest.contains(&b'/'))
    }

    /// Returns the waiter key that a reservation belongs to, or `None` if the key is not a reservation.
    pub(super) fn waiter_of(&self, reservation: &Key) -> Option<Key> {
        let id = reservation.as_bytes().get(self.prefix.len()..)?.strip_prefix(RESERVATIONS.as_bytes())?;
        (!self.is_foreign).then(|| Key::new([self.prefix.as_bytes(), id].concat()))
    }

    /// The value of a new waiter's key.
    pub(super) fn record(
        &self,
        id: &str,
        mode: LockMode,
        purpose: LockPurpose,
        value: &Bytes,
        now: SystemTime,
    ) -> Result<Bytes> {
        if self.is_foreign && !value.is_empty() {
            Ok(value.clone())
        } else {
            WaiterRecord::encode(id, mode, purpose, value, now)
        }
    }

    fn mode(&self, waiter: &Entry) -> LockMode {
        if self.is_foreign { LockMode::Exclusive } else { WaiterRecord::mode(waiter) }
    }

    /// Decodes a waiter's entry as a `LockHolder`, whether or not it holds the lock yet.
    pub(super) fn holder(&self, waiter: &Entry) -> Result<LockHolder> {
        match WaiterRecord::decode(waiter) {
            Err(_) if self.is_foreign => {
                let id = match &waiter.lease {
                    Some(lease) => format!("lease {lease}"),
                    None => format!("key {}", short(&waiter.key.to_string())),
                };
                Ok(LockHolder::foreign(id, waiter.created, waiter.value.clone()))
            }
            holder => holder,
        }
    }

    pub(super) fn has_purpose(&self, waiter: &Entry, purpose: LockPurpose) -> bool {
        self.holder(waiter).is_ok_and(|holder| holder.purpose == purpose)
    }

    /// Like [`Directory::holder`], but never fails, so that one unreadable record doesn't break a whole listing.
    pub(super) fn holder_or_unknown(&self, waiter: &Entry) -> LockHolder {
        self.holder(waiter)
            .unwrap_or_else(|_| LockHolder::foreign("(unknown)".to_owned(), waiter.created, Bytes::new()))
    }

    /// Returns a waiter's id and a description for use in messages.
    pub(super) fn describe(&self, waiter: Option<&Entry>) -> (Option<String>, String) {
        let id = waiter.and_then(|waiter| self.holder(waiter).ok()).map(|holder| holder.id);
        let text = match (waiter, &id) {
            (Some(waiter), Some(id)) if self.is_foreign && WaiterRecord::decode(waiter).is_err() => {
                match waiter.lease {
                    Some(_) => format!("another program, {id},"),
                    None => {
                        let key = waiter.key.to_string();
                        format!("the data key `{}`, which lies below the lock's name and does not expire,", short(&key))
                    }
                }
            }
            (_, Some(id)) => format!("`{}`", id.escape_debug()),
            _ => "somebody else".to_owned(),
        };
        (id, text)
    }
}

/// The waiters of a lock at one revision, the holder first.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) waiters: Vec<Entry>,
    /// Each was created at the same revision as its waiter, see [`super::delay`].
    pub(super) reservations: Vec<Entry>,
    pub(super) revision: Revision,
}

#[derive(Debug)]
pub(super) enum Position {
    /// It holds the lock.
    Holder,
    /// The waiter must wait for `blockers` to leave. If `then_holder` is set, it then holds the lock without rereading
    /// the queue. If a single blocker has another before it, that one is `farther`.
    Behind { blockers: Blockers, farther: Option<Box<Blockers>>, then_holder: bool },
}

impl Queue {
    pub(super) fn new(directory: &Directory, mut entries: Vec<Entry>, revision: Revision) -> Self {
        let reservations = entries.extract_if(.., |entry| directory.waiter_of(&entry.key).is_some()).collect();
        entries.retain(|entry| directory.is_waiter(&entry.key));
        entries.sort_by_key(|waiter| waiter.created);
        Self { waiters: entries, reservations, revision }
    }

    /// Returns the reservations ahead of `waiter` whose own waiters are gone.
    pub(super) fn orphans_before(&self, waiter: &Entry) -> Vec<Entry> {
        self.reservations
            .iter()
            .filter(|reservation| reservation.created < waiter.created && self.is_orphan(reservation))
            .cloned()
            .collect()
    }

    pub(super) fn is_orphan(&self, reservation: &Entry) -> bool {
        self.waiters.binary_search_by_key(&reservation.created, |other| other.created).is_err()
    }

    /// Lets an orphan stand in for its waiter.
    pub(super) fn insert(&mut self, orphan: Entry) {
        self.waiters.insert(self.waiters.partition_point(|other| other.created < orphan.created), orphan);
    }

    /// Returns the first waiter, unless an orphan blocks it. A waiter without a reservation may be unaware of reservations, so it
    /// always counts as the holder.
    pub(super) fn holder(&self, directory: &Directory) -> Option<&Entry> {
        let first = self.waiters.first()?;
        if !self.reservations.iter().any(|reservation| reservation.created == first.created) {
            return Some(first);
        }
        let mut waiters = self.orphans_before(first);
        waiters.push(first.clone());
        let front = Self { waiters, reservations: Vec::new(), revision: self.revision };
        matches!(front.position(directory, &first.key, directory.mode(first)), Ok(Position::Holder)).then_some(first)
    }

    /// The position of a waiter that takes the lock in this mode.
    ///
    /// - An exclusive waiter waits for all earlier waiters but watches only the last, so that a release wakes one waiter.
    /// - A shared waiter waits for the earlier exclusive waiters, and watches only the last of these.
    /// - A semaphore waiter may get a permit when any earlier waiter leaves, so it watches the whole queue.
    ///
    /// # Errors
    /// Returns `LockLost` if the waiter is not in the queue, and `InvalidLock` if an earlier waiter uses an
    /// incompatible mode, such as a semaphore.
    pub(super) fn position(&self, directory: &Directory, waiter: &Key, mine: LockMode) -> Result<Position> {
        let index = self.waiters.iter().position(|other| other.key == *waiter).ok_or_else(lease_lost)?;
        let earlier: Vec<(&Entry, LockMode)> =
            self.waiters.iter().take(index).map(|other| (other, directory.mode(other))).collect();
        if let Some((other, theirs)) = earlier.iter().find(|(_, theirs)| !mine.goes_with(*theirs)) {
            let (_, who) = directory.describe(Some(other));
            let (theirs, mine) = (theirs.describe(), mine.describe());
            let message = format!("{who} takes it {theirs}; it cannot be taken {mine} meanwhile");
            return Err(Error::new(ErrorKind::InvalidLock, message));
        }
        // How many earlier waiters may hold the lock together with this one.
        let allowed = match mine {
            LockMode::Permits(permits) => usize::try_from(permits.get()).unwrap_or(usize::MAX) - 1,
            _ => 0,
        };
        let blocking = earlier.iter().filter(|(_, theirs)| mine != LockMode::Shared || theirs.is_exclusive());
        let blocking: Vec<(Key, Revision)> = blocking.map(|(other, _)| (other.key.clone(), other.modified)).collect();
        Ok(match &blocking[..] {
            _ if blocking.len() <= allowed => Position::Holder,
            [before @ .., (key, written)] if allowed == 0 => {
                let farther = before.last().map(|(key, written)| Box::new(Blockers::one(key.clone(), *written)));
                Position::Behind {
                    blockers: Blockers::one(key.clone(), *written),
                    then_holder: farther.is_none(),
                    farther,
                }
            }
            _ => {
                let blockers = Blockers::several(directory.prefix(), blocking, allowed);
                Position::Behind { blockers, farther: None, then_holder: true }
            }
        })
    }
}

pub(super) fn lease_lost() -> Error {
    Error::new(ErrorKind::LockLost, "the lease expired while waiting; take the lock again").with_retry(Retry::Safe)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use LockMode::{Exclusive, Shared};

    use super::*;

    fn foreign() -> Directory {
        Directory::etcd("app/job/".into())
    }

    fn waiter(key: &str, value: impl Into<Bytes>, lease: Option<i64>, at: u64) -> Entry {
        let (key, lease, at) = (Key::from(key), lease.map(LeaseId::Number), Revision::new(at));
        Entry { key, value: value.into(), created: at, modified: at, version: None, lease, ttl: None }
    }

    fn permits(permits: u32) -> LockMode {
        LockMode::Permits(NonZeroU32::new(permits).unwrap())
    }

    #[test]
    fn a_record_is_decoded_as_it_was_encoded() {
        for mode in [Exclusive, Shared, permits(3)] {
            let waiter = waiter(
                "k",
                WaiterRecord::encode("me", mode, LockPurpose::Lock, &Bytes::from_static(b"\xff1"), SystemTime::now())
                    .unwrap(),
                None,
                7,
            );
            let holder = WaiterRecord::decode(&waiter).unwrap();
            assert_eq!((holder.id.as_str(), holder.mode, &holder.value[..]), ("me", mode, &b"\xff1"[..]));
            assert_eq!(WaiterRecord::mode(&waiter), mode);
        }
    }

    #[test]
    fn an_exclusive_record_is_the_same_as_before_there_were_modes() {
        let record =
            WaiterRecord::encode("me", Exclusive, LockPurpose::Lock, &Bytes::new(), SystemTime::now()).unwrap();
        let value: serde_json::Value = serde_json::from_slice(&record).unwrap();
        assert_eq!(value.as_object().unwrap().keys().collect::<Vec<_>>(), ["id", "since"]);
        let old = waiter("k", r#"{"id":"old","since":1}"#, None, 7);
        assert_eq!(WaiterRecord::decode(&old).unwrap().mode, Exclusive);
    }

    #[test]
    fn a_record_that_cannot_be_read_counts_as_exclusive() {
        for value in ["", "7", r#"{"id":"new","since":1,"mode":"upgradable"}"#] {
            let waiter = waiter("k", value, None, 7);
            assert_eq!(WaiterRecord::mode(&waiter), Exclusive, "{value}");
            assert_eq!(*WaiterRecord::decode(&waiter).unwrap_err().kind(), ErrorKind::InvalidLock, "{value}");
        }
    }

    #[test]
    fn a_waiters_key_is_spelled_as_the_go_package_does() {
        let keys = foreign().keys_of(&LeaseId::Number(0x69_4d81), &Generator::default());
        assert_eq!(keys.waiter, Key::from("app/job/694d81"));
        assert!(foreign().is_waiter(&Key::from("app/job/deeper/694d81")));
        assert!(!Directory::kvdb("q/".into()).is_waiter(&Key::from("q/void/1")));
    }

    #[test]
    fn a_foreign_holder_is_named_by_its_lease_and_shows_its_value() {
        let lease = Some(0x694d_8141_7ab3_f30a);
        let holder = foreign().holder(&waiter("app/job/a", "10.0.0.7:80", lease, 7)).unwrap();
        assert_eq!((holder.id.as_str(), holder.since), ("lease 694d81417ab3f30a", None));
        assert_eq!((&holder.value[..], holder.token), (&b"10.0.0.7:80"[..], Revision::new(7)));
        let (_, text) = foreign().describe(Some(&waiter("app/job/a", "", lease, 7)));
        assert_eq!(text, "another program, lease 694d81417ab3f30a,");
        let (_, text) = foreign().describe(Some(&waiter("app/job/a", "data", None, 7)));
        assert!(text.contains("`app/job/a`"), "{text}");
    }

    #[test]
    fn kvdbs_own_record_is_read_in_the_etcd_layout_and_a_candidates_value_is_stored_as_it_is() {
        let record = foreign().record("me", Exclusive, LockPurpose::Lock, &Bytes::new(), SystemTime::now()).unwrap();
        assert_eq!(foreign().holder(&waiter("app/job/a", record, Some(1), 7)).unwrap().id, "me");
        assert_eq!(
            foreign()
                .record("me", Exclusive, LockPurpose::Lock, &Bytes::from_static(b"addr"), SystemTime::now())
                .unwrap(),
            "addr"
        );
    }

    /// The blockers of the last of these waiters; `None` if it holds the lock.
    fn blockers(modes: &[LockMode]) -> Result<Option<(Blockers, bool)>> {
        let entry = |(n, mode): (usize, &LockMode)| {
            let value =
                WaiterRecord::encode(&format!("w{n}"), *mode, LockPurpose::Lock, &Bytes::new(), SystemTime::now())
                    .unwrap();
            waiter(&format!("q/{n}"), value, None, n as u64 + 1)
        };
        let queue = Queue {
            waiters: modes.iter().enumerate().map(entry).collect(),
            reservations: Vec::new(),
            revision: Revision::new(99),
        };
        let last = queue.waiters.last().unwrap();
        Ok(match queue.position(&Directory::kvdb("q/".into()), &last.key, *modes.last().unwrap())? {
            Position::Holder => None,
            Position::Behind { blockers, then_holder, .. } => Some((blockers, then_holder)),
        })
    }

    fn one(n: u64) -> Blockers {
        Blockers::one(Key::from(format!("q/{n}")), Revision::new(n + 1))
    }

    #[test]
    fn an_exclusive_waiter_waits_for_all_and_watches_the_last() {
        assert_eq!(blockers(&[Exclusive]).unwrap(), None);
        assert_eq!(blockers(&[Shared, Exclusive]).unwrap(), Some((one(0), true)));
        assert_eq!(blockers(&[Exclusive, Shared, Exclusive]).unwrap(), Some((one(1), false)));
    }

    #[test]
    fn a_shared_waiter_waits_for_the_exclusive_ones() {
        assert_eq!(blockers(&[Shared, Shared, Shared]).unwrap(), None);
        assert_eq!(blockers(&[Shared, Exclusive, Shared, Shared]).unwrap(), Some((one(1), true)));
        assert_eq!(blockers(&[Exclusive, Exclusive, Shared]).unwrap(), Some((one(1), false)));
    }

    #[test]
    fn a_waiter_of_a_semaphore_waits_while_all_permits_are_taken() {
        let two = permits(2);
        assert_eq!(blockers(&[two, two]).unwrap(), None);
        let all = |count: u64| (0..count).map(|n| (Key::from(format!("q/{n}")), Revision::new(n + 1))).collect();
        assert_eq!(blockers(&[two, two, two]).unwrap(), Some((Blockers::several("q/", all(2), 1), true)));
        assert_eq!(blockers(&[two; 5]).unwrap(), Some((Blockers::several("q/", all(4), 1), true)));
        // A semaphore of one permit works like a lock.
        assert_eq!(blockers(&[permits(1); 2]).unwrap(), Some((one(0), true)));
    }

    #[test]
    fn a_later_waiter_with_an_incompatible_mode_is_refused() {
        for (first, second) in
            [(Exclusive, permits(2)), (permits(2), Exclusive), (permits(2), Shared), (permits(2), permits(3))]
        {
            let error = blockers(&[first, first, second]).unwrap_err();
            assert_eq!(*error.kind(), ErrorKind::InvalidLock, "{first:?} {second:?}");
            assert!(error.to_string().contains("`w0`"), "{error}");
        }
    }

    #[test]
    fn a_waiter_that_is_not_in_the_queue_has_lost_its_lease() {
        let queue = Queue { waiters: Vec::new(), reservations: Vec::new(), revision: Revision::new(1) };
        let position = queue.position(&Directory::kvdb("q/".into()), &Key::from("q/1"), Exclusive);
        assert_eq!(*position.unwrap_err().kind(), ErrorKind::LockLost);
    }
}
