//! Names of the [details](super::Backend::details) that other crates rely on. Apps can read these names from `info()`, so
//! they must not change.

/// A next step for an operator, which `kvdb status` prints.
pub const ADVICE: &str = "advice";
/// The revision at which the store was created. It lets a mirror detect that its source was replaced.
pub const CREATED_REVISION: &str = "created_revision";
/// The servers, separated by commas. They identify a mirror's source if it has no [`STORE`].
pub const ENDPOINTS: &str = "endpoints";
/// Changes whenever the store may have lost writes.
pub const EPOCH: &str = "epoch";
/// Present if each key has flags, which [`KeyFlags`](super::KeyFlags) can set.
pub const KEY_FLAGS: &str = "key_flags";
/// Present if the keys form a tree: a key exists for as long as there are keys below it.
pub const KEYS_FORM_TREE: &str = "keys_form_tree";
/// The options that select a keyspace on the server, such as a database. A mirror records them in its position.
pub const KEYSPACE: &str = "keyspace";
/// Present if a listing can silently omit keys that the user may not read. A watch or a mirror then reads a key
/// that a listing lacks, before it takes it for deleted.
pub const MAY_HIDE_KEYS: &str = "may_hide_keys";
/// The store's file, which the log wrapper refuses to write to.
pub const PATH: &str = "path";
/// Present if no key can be written below a lock of portworx/kvdb while it is held. Only an explicit `lock_layout` then selects
/// these locks.
pub const PORTWORX_LOCKS_BLOCK_KEYS: &str = "portworx_locks_block_keys";
/// The store's unique ID, which identifies a mirror's source.
pub const STORE: &str = "store";
