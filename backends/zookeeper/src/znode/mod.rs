//! Znodes: their metadata, their ACLs, and the paths at which keys are stored. Nothing here sends a request.

pub(crate) mod acl;
pub(crate) mod layout;
pub(crate) mod path;

use bytes::Bytes;
use kvdb_core::{Entry, Key, LeaseId, Revision};

/// A znode's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stat {
    /// The zxids of the znode's creation, of its last write, and of the last change to its list of children.
    pub(crate) czxid: i64,
    pub(crate) mzxid: i64,
    pub(crate) pzxid: i64,
    /// How often the data, the list of children and the ACL have changed.
    pub(crate) version: i32,
    pub(crate) cversion: i32,
    pub(crate) aversion: i32,
    /// The session that owns an ephemeral znode, or 0.
    pub(crate) ephemeral_owner: i64,
    pub(crate) data_length: i32,
    pub(crate) num_children: i32,
}

impl Stat {
    /// Returns the entry of the key whose value node has this metadata.
    pub(crate) fn entry(&self, key: Key, value: Bytes, lease: Option<LeaseId>) -> Entry {
        let created = Revision::new(self.czxid.cast_unsigned());
        let modified = Revision::new(self.mzxid.cast_unsigned());
        let version = Some(u64::from(self.version.cast_unsigned()) + 1);
        Entry { key, value, created, modified, version, lease, ttl: None }
    }
}

/// One entry of an access control list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acl {
    pub(crate) permissions: i32,
    pub(crate) scheme: String,
    pub(crate) id: String,
}

impl Acl {
    pub(crate) const READ: i32 = 1;
    pub(crate) const WRITE: i32 = 2;
    pub(crate) const CREATE: i32 = 4;
    pub(crate) const DELETE: i32 = 8;
    pub(crate) const ADMIN: i32 = 16;
    pub(crate) const ALL: i32 = 31;
}

/// The kind of a new znode. The values are the flags of a create request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Persistent = 0,
    Ephemeral = 1,
    /// A persistent znode whose name gets a sequence number.
    Sequential = 2,
    /// The servers remove it once its last child is gone.
    Container = 4,
}
