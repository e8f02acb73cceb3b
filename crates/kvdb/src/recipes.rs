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
//! | limit how often something happens across replicas | [`RateLimit`] |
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

pub use kvdb_copy::*;
pub use kvdb_core::{
    CallbackWatch, Cancellation, Dump, DumpWriter, Engine, KeptLease, LeasedKeys, Lifetime, LockState, Note, Replay,
    ReplayCallback, Tx, TxPut, UpdatesCollector, ValueWatch, call_back, deserialize, deserialize_from, read_expiries,
};
pub use kvdb_recipes::*;
