//! Defines a queue's keys, the states of a job, and the transitions between them. No other module builds key names.
//!
//! Keys are relative to the queue's name. `ID` is the time at which the job was first due, followed by 32 further bits, so ids
//! sort by time. It also carries the job's [options](id). `NAME` is `DUE.PAUSE.ID`, after the same priority prefix as the id. Times are
//! hexadecimal microseconds. A key with any other name is *foreign*: it belongs to someone else, and the queue neither counts
//! nor touches it.
//!
//! | state | keys | transitions |
//! |---|---|---|
//! | waiting | `jobs/ID`, or a parked key that is due | `claim` → running; `bury` → dead if no attempt is left; `park` → retrying if a later attempt has crashed; `block` → blocked; `cancel` → cancelled |
//! | blocked | `job-groups/LINE/ID`, see [`group`] | those of a waiting job |
//! | running | `jobs/ID`, and `claims/ID` on the worker's lease | `finish` → finished; `cancel` → cancelled; `give_back` → waiting; `park` → retrying or scheduled; `mark_failed` → retrying; `bury` → dead; the lease expires → waiting |
//! | retrying | the parked key `jobs-failed/NAME`; or `jobs/ID`, and `claims/ID` with the value `failed` | its time comes, the lease expires, or `make_due` → waiting; `cancel` → cancelled |
//! | scheduled | the parked key `jobs_scheduled/ID` if it was added with a delay, or `jobs_scheduled/NAME` if it was snoozed | its time comes, or `make_due` → waiting; `cancel` → cancelled |
//! | dead | `dead/ID` | `revive` → waiting; `discard` → gone |
//! | finished, cancelled | `finished/ID` or `cancelled/ID` ([`Record`]), with an entry in `expiry/` ([`Expiry`]); no key unless the id has a period | `expire` → gone |
//!
//! The job's value is stored in exactly one of `jobs/ID`, a parked key (see below), a line and `dead/ID`. Two more keys describe
//! a job without affecting its state. `tries/ID` counts its attempts and names its parked key ([`Tries`]). `why/ID`
//! records its last failure ([`LastFailure`]) until it is claimed again. Idle workers queue for the watch lock, which is
//! named `turn`, or `turn-N` if they limit each group to N jobs. While `jobs-paused` exists, every claim fails.
//!
//! A job's key is stored in `keys/HASH` ([`KeyEntry`]), from the put until the job is gone. An entry whose job is gone anyway counts as
//! absent.
//!
//! An import, `del` or `mv` can leave any other combination of keys. [`JobKeys::state`] resolves these by precedence: a
//! claim on a lease, then `jobs/ID`, then a parked key, then `dead/ID`, then a record. A claim without a lease counts as expired, and
//! `tries/ID` or `why/ID` alone is not a job.
//!
//! Workers remove duplicates as they find them: `claim` deletes the parked key that `tries/ID` names, and `merge` removes
//! a parked key that becomes due while the job is claimed. All copies share one claim key, so a job can run once for each
//! copy, but never concurrently.
//!
//! A job that is not due is *parked* outside `jobs/`, so that searches don't have to skip it. The directories sort as
//! `job-groups`, `jobs-failed`, `jobs`, `jobs_scheduled`, so a single range read returns all unfinished jobs at one revision, with or
//! without those scheduled for later.
//!
//! A delayed job is *hurried* if `make_due` has made it due early. Its id still lies in the future, so it would sort
//! behind newer jobs if it waited in `jobs/`. For such a job, `give_back` and `revive` park it, and a failure uses `park`
//! instead of `mark_failed`. If its claim expires, it does wait in `jobs/`, where the finder looks for it separately.

mod candidate;
mod group;
mod id;
mod record;
mod span;
mod state;
mod transitions;
mod values;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_core::for_recipes::{is_hex, is_job_id, microseconds, unix_microseconds};

pub(super) use self::candidate::{Candidate, HurriedJob};
pub(super) use self::group::{AFTER_ALL_SLOTS, Line, OPS_TO_BLOCK, Slot};
pub use self::id::Priority;
pub(super) use self::id::{IdOptions, group_name, group_of, kept_for, key_hash};
pub(super) use self::record::{Expiry, KeyEntry, Record, Tombstone};
pub(super) use self::span::Span;
pub use self::state::JobState;
pub(super) use self::state::{Claim, JobKeys};
pub(super) use self::transitions::{ClaimReply, ParkedReply, Parking, Pause, has_finished};
pub(super) use self::values::{FailedAttempt, LastFailure, Tries};

/// The bounds of all names that a queue writes.
pub(super) const FIRST_NAME: &str = "0";
pub(super) const AFTER_ALL_NAMES: &str = "m";

/// Sorts after every name that begins with a time.
const AFTER_ALL_TIMES: &str = "g";

/// The length of the time at the start of a name.
const TIME_DIGITS: usize = 16;

const WATCH_LOCK: &str = "turn";
const INBOX_LOCK: &str = "inbox";
const PAUSE: &str = "jobs-paused";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Directory {
    Jobs,
    Claims,
    Tries,
    Failed,
    Scheduled,
    Dead,
    Reasons,
    Finished,
    Cancelled,
    Expiry,
    Keys,
    Blocked,
    Markers,
}

impl Directory {
    /// The directories that store job values, apart from the groups' lines.
    const WITH_JOBS: [Self; 4] = [Self::Jobs, Self::Failed, Self::Scheduled, Self::Dead];

    pub(super) const WITH_UNFINISHED_JOBS: [Self; 3] = [Self::Jobs, Self::Failed, Self::Scheduled];

    const ALL: [Self; 13] = [
        Self::Jobs,
        Self::Claims,
        Self::Tries,
        Self::Failed,
        Self::Scheduled,
        Self::Dead,
        Self::Reasons,
        Self::Finished,
        Self::Cancelled,
        Self::Expiry,
        Self::Keys,
        Self::Blocked,
        Self::Markers,
    ];

    /// Returns whether a queue writes keys with such a name in this directory.
    pub(super) fn accepts(self, name: &str) -> bool {
        match self {
            Self::Failed | Self::Scheduled => JobName::parse(name).is_some(),
            Self::Jobs | Self::Claims | Self::Tries | Self::Dead | Self::Reasons => is_job_id(name),
            Self::Finished | Self::Cancelled => is_job_id(name) && kept_for(name).is_some(),
            Self::Expiry => Expiry::parse(name).is_some(),
            Self::Keys => name.len() == id::HASH_DIGITS && is_hex(name),
            Self::Blocked => Line::id_in(name).is_some(),
            Self::Markers => Line::is_name(name),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Claims => "claims",
            Self::Tries => "tries",
            Self::Failed => "jobs-failed",
            Self::Scheduled => "jobs_scheduled",
            Self::Dead => "dead",
            Self::Reasons => "why",
            Self::Finished => "finished",
            Self::Cancelled => "cancelled",
            Self::Expiry => "expiry",
            Self::Keys => "keys",
            Self::Blocked => "job-groups",
            Self::Markers => "jobs-waiting",
        }
    }
}

/// The keys of one queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout<'a> {
    pub(super) queue: &'a str,
}

impl<'a> Layout<'a> {
    pub(super) fn key(self, directory: Directory, name: &str) -> String {
        format!("{}/{}/{name}", self.queue, directory.name())
    }

    pub(super) fn prefix(self, directory: Directory) -> String {
        self.key(directory, "")
    }

    /// Returns the name of a key within a directory, or `None` if the key is elsewhere or foreign.
    pub(super) fn name_in(self, directory: Directory, key: &str) -> Option<&str> {
        self.any_name_in(directory, key).filter(|name| directory.accepts(name))
    }

    fn any_name_in(self, directory: Directory, key: &str) -> Option<&str> {
        key.strip_prefix(self.queue)?.strip_prefix('/')?.strip_prefix(directory.name())?.strip_prefix('/')
    }

    /// Returns whether the key is one of this queue's, and not foreign.
    pub(super) fn owns(self, key: &str) -> bool {
        Directory::ALL.into_iter().any(|directory| self.name_in(directory, key).is_some())
            || self.slot_of(key).is_some()
    }

    /// Returns the name of a parked key within its directory, or `None` for any other key.
    pub(super) fn parked_name(self, key: &str) -> Option<&str> {
        self.name_in(Directory::Failed, key).or_else(|| self.name_in(Directory::Scheduled, key))
    }

    /// Returns a key's name within its directory, or `None` if that directory does not store job values.
    pub(super) fn job_name(self, key: &str) -> Option<&str> {
        let name = Directory::WITH_JOBS.into_iter().find_map(|directory| self.name_in(directory, key));
        name.or_else(|| Line::id_in(self.any_name_in(Directory::Blocked, key)?))
    }

    /// Returns the id of the job that is stored under `key`.
    pub(super) fn id_of(self, key: &str) -> Option<&str> {
        match self.parked_name(key) {
            Some(name) => JobName::parse(name).map(|name| name.id),
            None => self.job_name(key),
        }
    }

    /// Workers with different limits can take different jobs, so one of each must be watching.
    pub(super) fn watch_lock(self, per_group: Option<u32>) -> String {
        let limit = per_group.map(|limit| format!("-{limit}")).unwrap_or_default();
        format!("{}/{WATCH_LOCK}{limit}", self.queue)
    }

    pub(super) fn inbox_lock(self) -> String {
        format!("{}/{INBOX_LOCK}", self.queue)
    }

    pub(super) fn pause(self) -> String {
        format!("{}/{PAUSE}", self.queue)
    }

    /// Returns the beginnings of all keys whose changes can give an idle worker a job.
    pub(super) fn waking_prefixes(self) -> [String; 2] {
        [format!("{}/{}", self.queue, Directory::Jobs.name()), self.prefix(Directory::Claims)]
    }

    /// Returns the id of the job whose record is stored under `key`.
    pub(super) fn id_of_record(self, key: &str) -> Option<&str> {
        self.name_in(Directory::Finished, key).or_else(|| self.name_in(Directory::Cancelled, key))
    }

    /// Returns a claim key that belongs to no job, for checking permissions and size limits.
    pub(super) fn sample_claim(self) -> String {
        self.key(Directory::Claims, "0")
    }

    pub(super) fn span(self, directory: Directory, start: &str, end: &str) -> Span<'a> {
        Span {
            layout: self,
            start: self.key(directory, start),
            end: self.key(directory, end),
            keeps: |layout, key| layout.owns(key),
        }
    }

    /// Returns the span of a whole directory.
    pub(super) fn all_of(self, directory: Directory) -> Span<'a> {
        self.span(directory, FIRST_NAME, AFTER_ALL_NAMES)
    }

    /// Returns the span of all jobs that are not dead.
    pub(super) fn unfinished_jobs(self) -> Span<'a> {
        let start = self.key(Directory::Blocked, FIRST_NAME);
        Span { start, keeps: |layout, key| layout.job_name(key).is_some(), ..self.all_of(Directory::Scheduled) }
    }

    /// Like [`Layout::unfinished_jobs`], but with the markers of the groups' lines in place of their jobs.
    pub(super) fn unblocked_jobs(self) -> Span<'a> {
        Span { start: self.key(Directory::Failed, FIRST_NAME), ..self.all_of(Directory::Scheduled) }
    }
}

/// Returns a time that sorts after every name that begins with a time up to `now + pause`.
fn name_after(now: SystemTime, pause: Duration) -> String {
    format!("{:016x}", unix_microseconds(now).saturating_add(microseconds(pause)).saturating_add(1))
}

/// The name of a job's key: `ID`, or `DUE.PAUSE.ID`.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobName<'a> {
    pub(super) id: &'a str,
    pub(super) due: SystemTime,
    /// `None` for a job whose name is its id.
    pub(super) pause: Option<Duration>,
}

impl<'a> JobName<'a> {
    /// Returns `None` for a foreign name.
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let priority = Priority::of(name);
        let (due, rest) = split_time(name.strip_prefix(priority.prefix())?)?;
        if is_job_id(name) {
            return Some(Self { id: name, due, pause: None });
        }
        let (pause, id) = rest.strip_prefix('.')?.split_once('.')?;
        (is_job_id(id) && Priority::of(id) == priority).then_some(Self { id, due, pause: Some(parse_duration(pause)?) })
    }

    fn format(id: &str, now: SystemTime, pause: Duration) -> String {
        format!("{}.{:x}.{id}", Priority::of(id).name_after(now, pause), microseconds(pause))
    }
}

fn parse_duration(digits: &str) -> Option<Duration> {
    u64::from_str_radix(digits, 16).ok().filter(|_| is_hex(digits)).map(Duration::from_micros)
}

/// Splits a name into the time at its start and the rest.
fn split_time(name: &str) -> Option<(SystemTime, &str)> {
    let (time, rest) = name.split_at_checked(TIME_DIGITS)?;
    Some((UNIX_EPOCH.checked_add(parse_duration(time)?)?, rest))
}

/// Returns the name of the queue in which `key` stores a job's value, a record or a pause, or `None` for any other key.
pub(super) fn queue_of(key: &str) -> Option<&str> {
    let (path, name) = key.rsplit_once('/')?;
    if name == PAUSE {
        return Some(path);
    }
    let (parent, _directory) = path.rsplit_once('/')?;
    let is_its_key = |queue: &&str| Layout { queue }.job_name(key).or(Layout { queue }.id_of_record(key)).is_some();
    // A blocked job lies one level deeper.
    [parent].into_iter().chain(parent.rsplit_once('/').map(|(queue, _)| queue)).find(is_its_key)
}
