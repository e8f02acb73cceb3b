#![doc = include_str!("../README.md")]

mod decoding;
mod election;
mod history;
#[doc(hidden)]
pub mod internal;
mod lock_inspector;
mod lock_manager;
mod membership;
mod once;
mod persistent_lease;
mod prefix_state;
mod queue;
mod rate_limit;
mod rw_lock;
mod semaphore;
mod shards;
mod supervisor;
mod temp_key;
mod wait_for;

pub use election::{Campaign, Election, ElectionEvent, Leader, LeaderWatch, Term};
pub use history::{History, history};
pub use lock_inspector::LockInspector;
pub use lock_manager::{LockLoss, LockManager, ManagedLock};
pub use membership::{Member, MemberRecord, Membership, MembershipWatch};
pub use once::{Once, OnceOutcome, OnceRecord, OnceTurn};
pub use persistent_lease::{OnConflict, PersistentLease, PersistentLeaseOptions, PersistentState, PersistentStates};
pub use prefix_state::{PrefixState, PrefixWatch, watch_prefix, watch_text_prefix};
pub use queue::{DeadJob, Delayed, Job, JobInfo, JobState, NewJob, Priority, Queue, QueueStats, RunningJob};
pub use rate_limit::{Permit, RateLimit};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;
pub use shards::{Shard, ShardOwner, ShardOwners, Shards, shard_of};
pub use temp_key::TempKey;
pub use wait_for::{Condition, wait_for, wait_for_within};
