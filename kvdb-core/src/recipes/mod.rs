//! Ready-made building blocks: locks, elections, membership, mirrors and more. All of them work on every store.
//!
//! An app holds a [`Handle`](crate::Handle), which `kvdb::connect` returns, and passes it to a recipe.
//! To write one of your own, use the verbs of a [`Handle`](crate::Handle), and its [`Engine`].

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
mod persistent_lease;
mod prefix_state;
mod queue;
mod rw_lock;
mod semaphore;
mod sorted;
mod temp_key;
mod transfer;
mod value_watch;
mod wait_for;

pub use crate::engine::Engine;
pub use crate::ext::{DumpWriter, KeptLease, Tx, TxPut, deserialize, deserialize_from};
pub use crate::types::{Cancellation, LockState, Note};
pub use callback::{CallbackWatch, call_back};
pub use collector::{Replay, ReplayCallback, UpdatesCollector};
pub use diff::{Diff, Difference};
pub use election::{Campaign, Election, ElectionEvent, ElectionOptions, Leader, LeaderWatch};
pub use history::{History, history};
pub use lock_inspector::LockInspector;
pub use lock_manager::{LockLoss, LockManager, ManagedLock};
pub use membership::{Member, MemberRecord, Membership, MembershipWatch};
pub use mirror::{Mirror, MirrorAction, MirrorChange, MirrorPreview, MirrorProgress, MirrorReason, MirrorStage};
pub use persistent_lease::{OnConflict, PersistentLease, PersistentLeaseOptions, PersistentState, PersistentStates};
pub use prefix_state::{PrefixState, PrefixWatch, watch_prefix, watch_text_prefix};
pub use queue::{DeadJob, Job, Queue, QueueStats};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;
pub use temp_key::TempKey;
pub use transfer::{Transfer, TransferProgress, Transferred};
pub use value_watch::ValueWatch;
pub use wait_for::{Condition, wait_for, wait_for_within};
