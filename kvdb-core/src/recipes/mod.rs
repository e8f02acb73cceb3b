//! Ready-made building blocks: locks, elections, membership, mirrors and more. All of them work on every store.
//!
//! To use a recipe, pass it the [`Handle`](crate::Handle) that `kvdb::connect` returns. In a service, you run
//! [`Election`], [`Once`], [`Queue`] and [`Shards`] the same way, by calling `run_until(stop, work)`. To write your own
//! recipe, use the methods of [`Handle`](crate::Handle) and its [`Engine`].
//!
//! | job | recipes |
//! |---|---|
//! | limit who runs | [`Election`] for one leader, [`RwLock`], [`Semaphore`], [`LockManager`]; [`LockInspector`] lists and breaks locks |
//! | run a job once across replicas, or once per period | [`Once`] |
//! | share partitions among replicas | [`Shards`] |
//! | track which processes are alive | [`Membership`], and the table below |
//! | hand out work | [`Queue`] |
//! | watch the current state | [`live_value`](crate::Handle::live_value) for a key, [`watch_prefix`] for a directory, [`wait_for()`] for a condition |
//! | process each change | [`call_back`], [`UpdatesCollector`]; [`history()`] returns the past changes of a key |
//! | update keys atomically | [`run_transaction`](crate::KvdbExt::run_transaction) |
//! | copy and compare | [`Mirror`], [`Transfer`], [`Diff`]; [`DumpWriter`] and [`deserialize`] write and read a dump |
//! | return to a backup | [`Restore`] |
//!
//! # Keep a key alive
//!
//! Each of these recipes keeps a key in the store while your process is running, and lets the key expire if the process
//! crashes. If in doubt, choose [`PersistentLease`].
//!
//! | choose | for | if the lease is lost |
//! |---|---|---|
//! | [`PersistentLease`] | one key with a value, such as the address of a service | it writes the key again |
//! | [`Membership`] | one key per process, in a group that others can list or watch | it writes the key again |
//! | [`TempKey`] | a marker without options: the value is `1`, and the TTL about 10 s | it writes the key again |
//! | [`KeptLease`] | several keys that must expire together | the keys stay deleted, and [`KeptLease::lost`] resolves |

mod callback;
mod collector;
mod diff;
mod election;
mod follow;
mod history;
mod lock_inspector;
mod lock_manager;
mod membership;
mod mirror;
mod once;
mod persistent_lease;
mod prefix_state;
mod queue;
mod restore;
mod rw_lock;
mod semaphore;
mod shards;
mod sorted;
mod supervisor;
mod temp_key;
mod transfer;
mod value_watch;
mod wait_for;

pub use crate::engine::Engine;
pub use crate::ext::{
    Dump, DumpWriter, KeptLease, LeasedKeys, Lifetime, Tx, TxPut, deserialize, deserialize_from, read_expiries,
};
pub use crate::types::{Cancellation, LockState, Note};
pub use callback::{CallbackWatch, call_back};
pub use collector::{Replay, ReplayCallback, UpdatesCollector};
pub use diff::{Diff, Difference};
pub use election::{Campaign, Election, ElectionEvent, Leader, LeaderWatch, Term};
pub use history::{History, history};
pub use lock_inspector::LockInspector;
pub use lock_manager::{LockLoss, LockManager, ManagedLock};
pub use membership::{Member, MemberRecord, Membership, MembershipWatch};
pub use mirror::{Mirror, MirrorAction, MirrorChange, MirrorPreview, MirrorProgress, MirrorReason, MirrorStage};
pub use once::{Once, OnceOutcome, OnceRecord, OnceTurn};
pub use persistent_lease::{OnConflict, PersistentLease, PersistentLeaseOptions, PersistentState, PersistentStates};
pub use prefix_state::{PrefixState, PrefixWatch, watch_prefix, watch_text_prefix};
pub use queue::{DeadJob, Delayed, Job, JobInfo, JobState, Queue, QueueStats, RunningJob};
pub use restore::{Restore, RestorePlan, Restored};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;
pub use shards::{Shard, ShardOwner, ShardOwners, Shards, shard_of};
pub use temp_key::TempKey;
pub use transfer::{Transfer, TransferProgress, Transferred};
pub use value_watch::ValueWatch;
pub use wait_for::{Condition, wait_for, wait_for_within};
