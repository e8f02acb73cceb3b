/// The type of operation that a call performs, as reported in errors and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{}", self.as_str())]
#[non_exhaustive]
pub enum Operation {
    /// Opening a store.
    Connect,
    /// Reading a key.
    Get,
    /// Listing keys.
    List,
    /// Writing a key unconditionally.
    Put,
    /// Writing a key that must not exist.
    Create,
    /// Writing a key that must exist.
    Update,
    /// Writing a key if its preconditions hold.
    CompareAndSet,
    /// Deleting a key unconditionally.
    Delete,
    /// Deleting a key if its preconditions hold.
    CompareAndDelete,
    /// Deleting a directory or range.
    DeleteTree,
    /// Running a transaction.
    Txn,
    /// Taking a snapshot.
    Snapshot,
    /// Watching keys.
    Watch,
    /// Acquiring a lock.
    Lock,
    /// Releasing a lock.
    Unlock,
    /// Reading who holds a lock.
    LockHolder,
    /// Granting a lease.
    LeaseGrant,
    /// Keeping a lease alive.
    LeaseKeepAlive,
    /// Revoking a lease.
    LeaseRevoke,
    /// Reading the state of a lease.
    LeaseInfo,
    /// Compacting history.
    Compact,
    /// Administering the store.
    Admin,
    /// Closing the handle.
    Close,
    /// Listing the holders and waiters of locks.
    ListLocks,
    /// Removing the holder of a lock.
    BreakLock,
}

impl Operation {
    /// Returns whether the operation makes a change that the app must check for if the reply is lost.
    pub(crate) const fn writes(self) -> bool {
        match self {
            Self::Put
            | Self::Create
            | Self::Update
            | Self::CompareAndSet
            | Self::Delete
            | Self::CompareAndDelete
            | Self::DeleteTree
            | Self::Txn
            | Self::LeaseRevoke
            | Self::Admin
            | Self::BreakLock => true,
            Self::Connect
            | Self::Get
            | Self::List
            | Self::Snapshot
            | Self::Watch
            | Self::Lock
            | Self::Unlock
            | Self::LockHolder
            | Self::LeaseGrant
            | Self::LeaseKeepAlive
            | Self::LeaseInfo
            | Self::Compact
            | Self::Close
            | Self::ListLocks => false,
        }
    }

    /// Returns the name that logs and errors use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Get => "get",
            Self::List => "list",
            Self::Put => "put",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSet => "compare_and_set",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compare_and_delete",
            Self::DeleteTree => "delete_tree",
            Self::Txn => "txn",
            Self::Snapshot => "snapshot",
            Self::Watch => "watch",
            Self::Lock => "lock",
            Self::Unlock => "unlock",
            Self::LockHolder => "lock_holder",
            Self::LeaseGrant => "lease_grant",
            Self::LeaseKeepAlive => "lease_keep_alive",
            Self::LeaseRevoke => "lease_revoke",
            Self::LeaseInfo => "lease_info",
            Self::Compact => "compact",
            Self::Admin => "admin",
            Self::Close => "close",
            Self::ListLocks => "list_locks",
            Self::BreakLock => "break_lock",
        }
    }
}
