//! Administration of a store: users and members (contract 11).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::LockState;
use crate::{Capabilities, Error, Operation, Result, Revision, Secret};

/// What a user may do in a subtree. The numbers are those of portworx/kvdb.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PermissionType {
    /// Read (0).
    Read,
    /// Write (1).
    Write,
    /// Read and write (2).
    ReadWrite,
}

impl PermissionType {
    /// Returns the number of this permission in portworx/kvdb.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::ReadWrite => 2,
        }
    }

    /// Returns the permission with this number in portworx/kvdb.
    ///
    /// # Errors
    /// `InvalidArgument` for any other number.
    pub fn from_number(number: u32) -> Result<Self> {
        match number {
            0 => Ok(Self::Read),
            1 => Ok(Self::Write),
            2 => Ok(Self::ReadWrite),
            _ => Err(Error::invalid(format!("{number} is not a permission; use 0 (read), 1 (write) or 2 (both)"))
                .with_detail(super::DetailedError::UnknownPermission)),
        }
    }
}

/// A request to administer the store, for [`KvdbExt::admin`](crate::KvdbExt::admin).
///
/// A user of etcd who can read one directory:
///
/// ```no_run
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("etcd://h1:2379").await?;
/// use kvdb::{AdminRequest, PermissionType, Secret};
///
/// let (name, subtree) = ("dashboard".to_owned(), "config".to_owned());
/// let password = Secret::new("hunter2");
/// kv.admin(AdminRequest::AddUser { name: name.clone(), password }).await?;
/// let permission = PermissionType::Read;
/// kv.admin(AdminRequest::GrantUserAccess { name: name.clone(), permission, subtree: subtree.clone() }).await?;
///
/// // And back:
/// kv.admin(AdminRequest::RevokeUserAccess { name: name.clone(), subtree }).await?;
/// kv.admin(AdminRequest::RemoveUser { name }).await?;
/// # Ok(()) }
/// ```
///
/// A new member of a cluster, which replaces an old one:
///
/// ```no_run
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("etcd://h1:2379").await?;
/// use kvdb::{AdminReply, AdminRequest};
///
/// let (host, name) = ("h4".to_owned(), "member-4".to_owned());
/// let added = kv.admin(AdminRequest::AddLearner { host, port: 2380, name }).await?;
/// println!("start it with these peers: {added:?}");
///
/// // When it runs:
/// if let AdminReply::Members(members) = kv.admin(AdminRequest::ListMembers { within: None }).await? {
///     for (&id, _) in members.iter().filter(|(_, member)| member.learner) {
///         kv.admin(AdminRequest::PromoteMember { id }).await?;
///     }
/// }
/// let (host, name) = ("h1".to_owned(), "member-1".to_owned());
/// kv.admin(AdminRequest::RemoveMember { name, host }).await?;
///
/// // Gives the space of deleted keys back to the disks:
/// if let AdminReply::Endpoints(endpoints) = kv.admin(AdminRequest::Endpoints).await? {
///     for endpoint in endpoints {
///         let timeout = AdminRequest::DEFRAGMENT_TIMEOUT;
///         kv.admin(AdminRequest::Defragment { endpoint, timeout }).await?;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminRequest {
    /// Adds a user, and a role of the same name (USERS).
    AddUser {
        /// The name.
        name: String,
        /// The password.
        password: Secret,
    },
    /// Removes a user and the role of the same name (USERS).
    RemoveUser {
        /// The name.
        name: String,
    },
    /// Grants a user access to a whole subtree of the domain, its locks included (USERS).
    GrantUserAccess {
        /// The user.
        name: String,
        /// The permission.
        permission: PermissionType,
        /// The directory, or `""` for the whole domain. It covers the keys below it, but not the key with the same name.
        /// `a/*` means the same as `a`, and `*` the same as `""`. A backend gets one request for each place that belongs
        /// to the subtree; there it is the prefix of the complete keys, which ends with a slash, or `""` for all keys.
        subtree: String,
    },
    /// Revokes a grant (USERS). It is Ok if there is none.
    RevokeUserAccess {
        /// The user.
        name: String,
        /// The directory, as it was granted.
        subtree: String,
    },
    /// Lists the users with the subtrees of the domain that they can read or write (USERS).
    ListUsers,
    /// Adds a voting member that will be started next (MEMBERS). Returns the peer URLs of all members.
    AddMember {
        /// The host where other members reach it.
        host: String,
        /// The port where other members reach it.
        port: u16,
        /// The name that it will start with.
        name: String,
    },
    /// Adds a member that does not vote until it is promoted (MEMBERS). Returns the peer URLs of all members.
    AddLearner {
        /// The host where other members reach it.
        host: String,
        /// The port where other members reach it.
        port: u16,
        /// The name that it will start with.
        name: String,
    },
    /// Makes a learner a voting member (MEMBERS). It is Ok if it votes already.
    PromoteMember {
        /// The learner.
        id: u64,
    },
    /// Changes the address where other members reach a member (MEMBERS). Returns the peer URLs of all members.
    UpdateMember {
        /// The new host.
        host: String,
        /// The new port.
        port: u16,
        /// The member.
        name: String,
    },
    /// Removes the member with this name, or a member that never started and was added with this host (MEMBERS). It is Ok
    /// if there is none.
    RemoveMember {
        /// The name.
        name: String,
        /// The host, or host and port, where other members reach it. It must match completely.
        host: String,
    },
    /// Removes the member with this id (MEMBERS). It is Ok if there is none.
    RemoveMemberById {
        /// The member.
        id: u64,
    },
    /// Lists the members with their health (MEMBERS).
    ListMembers {
        /// How long a member may take to reply before it counts as unhealthy. `None`: a quarter of the call's timeout. A
        /// backend always gets a value.
        within: Option<Duration>,
    },
    /// Returns the endpoints that this handle uses (MEMBERS).
    Endpoints,
    /// Sets the endpoints that this handle uses (MEMBERS).
    SetEndpoints(Vec<String>),
    /// Defragments the database file of one endpoint (MEMBERS).
    Defragment {
        /// The endpoint.
        endpoint: String,
        /// How long it may take, instead of the call's timeout. Zero means [`AdminRequest::DEFRAGMENT_TIMEOUT`].
        timeout: Duration,
    },
    /// Writes a copy of the store at one revision to a new file (BACKUP).
    Backup {
        /// The file. It must not exist.
        path: PathBuf,
    },
    /// Lists locks, on every store. [`LockInspector`](crate::recipes::LockInspector) sends it; no backend gets it.
    #[non_exhaustive]
    ListLocks {
        /// The lock, or `None` for all of the domain.
        name: Option<String>,
        /// Whether `name` is a set of shards, whose locks are listed.
        #[doc(hidden)]
        is_set: bool,
    },
    /// Removes the holder of a lock, on every store. [`LockInspector`](crate::recipes::LockInspector) sends it; no backend
    /// gets it.
    #[non_exhaustive]
    BreakLock {
        /// The lock.
        name: String,
        /// The fencing token of the holder.
        token: Revision,
    },
    /// Leaves a shared file to other processes (BACKUP and SHARED); see [`KvdbExt::hand_over`](crate::KvdbExt::hand_over).
    HandOver,
    /// Lists the domains inside of the handle's domain that have locks, on every store.
    /// [`LockInspector`](crate::recipes::LockInspector) sends it; no backend gets it.
    ListLockDomains,
}

impl AdminRequest {
    /// How long a defragmentation may take by default.
    pub const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns the capability that the store needs for it.
    #[must_use]
    pub const fn needs(&self) -> Capabilities {
        match self {
            Self::AddUser { .. }
            | Self::RemoveUser { .. }
            | Self::GrantUserAccess { .. }
            | Self::RevokeUserAccess { .. }
            | Self::ListUsers => Capabilities::USERS,
            Self::Backup { .. } => Capabilities::BACKUP,
            Self::HandOver => Capabilities::BACKUP.union(Capabilities::SHARED),
            Self::ListLocks { .. } | Self::ListLockDomains | Self::BreakLock { .. } => Capabilities::empty(),
            _ => Capabilities::MEMBERS,
        }
    }

    /// Returns the operation and the key that logs and errors name.
    pub(crate) fn subject(&self) -> (Operation, &str) {
        match self {
            Self::ListLocks { name, .. } => (Operation::ListLocks, name.as_deref().unwrap_or_default()),
            Self::ListLockDomains => (Operation::ListLocks, ""),
            Self::BreakLock { name, .. } => (Operation::BreakLock, name),
            _ => (Operation::Admin, ""),
        }
    }

    /// Returns whether the request can be repeated without harm after a lost reply.
    #[must_use]
    pub(crate) const fn repeats(&self) -> bool {
        matches!(
            self,
            Self::ListUsers
                | Self::ListMembers { .. }
                | Self::Endpoints
                | Self::SetEndpoints(_)
                | Self::Defragment { .. }
        )
    }
}

/// The reply to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminReply {
    /// The request was carried out.
    Done,
    /// The peer URLs of all members by name. A new member must be started with them.
    PeerUrls(BTreeMap<String, Vec<String>>),
    /// The members by id.
    Members(BTreeMap<u64, MemberInfo>),
    /// The endpoints.
    Endpoints(Vec<String>),
    /// The users by name, each with its grants.
    Users(BTreeMap<String, Vec<UserGrant>>),
    /// The locks that were listed, or the lock that was broken as it was before.
    Locks(Vec<LockState>),
    /// The full names of the domains that have locks, sorted.
    LockDomains(Vec<String>),
}

/// What a user can do in a subtree, as [`AdminRequest::GrantUserAccess`] granted it.
///
/// Permissions for single keys or other ranges, which only other programs grant, are not listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserGrant {
    /// The permission.
    pub permission: PermissionType,
    /// The directory, or `""` for the whole domain. A backend returns the prefix of the complete keys.
    pub subtree: String,
}

/// One member of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Its id, as text.
    pub id: String,
    /// Its name. Empty until it has started.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// Whether it is the leader.
    pub leader: bool,
    /// The size of its database in bytes.
    pub db_size: i64,
    /// Whether it replied in time, knows a leader and has no alarm.
    pub healthy: bool,
    /// Whether it has ever started.
    pub started: bool,
    /// Whether it does not vote yet.
    pub learner: bool,
    /// The version of its server. Empty if it did not reply.
    pub version: String,
    /// The revision that it has applied. Zero if it did not reply or the store does not return it.
    pub revision: Revision,
    /// How long it took to reply, including the connection. `None` if it did not reply.
    pub latency: Option<Duration>,
    /// The alarms that it reports, such as `NOSPACE` on etcd.
    pub alarms: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn permission_numbers_are_those_of_portworx_kvdb() {
        for (number, permission) in
            [(0, PermissionType::Read), (1, PermissionType::Write), (2, PermissionType::ReadWrite)]
        {
            assert_eq!(permission.number(), number);
            assert_eq!(PermissionType::from_number(number).unwrap(), permission);
        }
        assert_eq!(*PermissionType::from_number(3).unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
}
