//! The types and constants of the Go library, with its names.
#![allow(non_upper_case_globals, reason = "these are the names of the Go library")]

use std::time::Duration;

pub use crate::types::DetailedError;
use crate::types::GoStore;
use crate::{Capabilities, ErrorKind, FatalCallback, KvAction, KvFlags, KvPair, PermissionType};

/// A key with its value.
pub type KVPair = KvPair;
/// A list of pairs.
pub type KVPairs = Vec<KvPair>;
/// What happened to a pair.
pub type KVAction = KvAction;
/// Flags of `compare_and_set` and `compare_and_delete`.
pub type KVFlags = KvFlags;
/// Called when something breaks that no call can report.
pub type FatalErrorCB = FatalCallback;
/// The name of a wrapper.
pub type WrapperName = &'static str;

macro_rules! names {
    ($($(#[$doc:meta])* $name:ident: $of:ty = $value:expr;)*) => {$(
        $(#[$doc])*
        pub const $name: $of = $value;
    )*};
}

names! {
    /// An existing key was written.
    KVSet: KvAction = KvAction::Set;
    /// A new key was written.
    KVCreate: KvAction = KvAction::Create;
    /// The pair was read.
    KVGet: KvAction = KvAction::Get;
    /// The key was deleted.
    KVDelete: KvAction = KvAction::Delete;
    /// The key was deleted because its TTL was over. With `compat=portworx`, an expired key has [`KVDelete`] instead, as in Go.
    KVExpire: KvAction = KvAction::Expire;
    /// Unknown. The Go library has this spelling.
    KVUknown: KvAction = KvAction::Unknown;
}

names! {
    /// The key must exist.
    KVPrevExists: KvFlags = KvFlags::PREV_EXISTS;
    /// The key must have the same created index as the pair.
    KVCreatedIndex: KvFlags = KvFlags::CREATED_INDEX;
    /// The key must have the same modified index as the pair. 0 means that the key must not exist.
    KVModifiedIndex: KvFlags = KvFlags::MODIFIED_INDEX;
    /// Writes with the TTL of the pair.
    KVTTL: KvFlags = KvFlags::TTL;
}

names! {
    /// The bit in [`super::Portworx::capabilities_number`] for stores where a watch delivers every write, in order.
    KVCapabilityOrderedUpdates: u32 = Capabilities::ORDERED_UPDATES.bits();
}

names! {
    /// Read access.
    ReadPermission: PermissionType = PermissionType::Read;
    /// Write access.
    WritePermission: PermissionType = PermissionType::Write;
    /// Read and write access.
    ReadWritePermission: PermissionType = PermissionType::ReadWrite;
}

names! {
    /// No wrapper.
    Wrapper_None: WrapperName = "Wrapper_None";
    /// The wrapper that logs every call.
    Wrapper_Log: WrapperName = "Wrapper_Log";
    /// The wrapper that refuses calls while the store has no quorum.
    Wrapper_NoQuorum: WrapperName = "Wrapper_NoQuorum";
}

names! {
    /// The option for the user name.
    UsernameKey: &str = "Username";
    /// The option for the password.
    PasswordKey: &str = "Password";
    /// The option for the path of the CA certificate.
    CAFileKey: &str = "CAFile";
    /// The option for the path of the client certificate.
    CertFileKey: &str = "CertFile";
    /// The option for the path of the client's private key.
    CertKeyFileKey: &str = "CertKeyFile";
    /// The option for the path of the trusted CA certificate. etcd prefers it to [`CAFileKey`]; the other stores do not.
    TrustedCAFileKey: &str = "TrustedCAFile";
    /// The option that requires a client certificate: on etcd, it is an error without one. The other stores ignore it.
    ClientCertAuthKey: &str = "ClientCertAuth";
    /// Accepted and ignored: calls are retried until their `timeout`.
    RetryCountKey: &str = "RetryCount";
    /// The option for the token of stores with access control lists.
    ACLTokenKey: &str = "ACLToken";
    /// The option for the TLS server name on Consul. The other stores ignore it.
    CAAuthAddress: &str = "CAAuthAddress";
    /// The option that accepts any server certificate.
    InsecureSkipVerify: &str = "InsecureSkipVerify";
    /// The option for the scheme of the endpoints, `http` or `https`.
    TransportScheme: &str = "TransportScheme";
    /// The option for the path of the log file.
    LogPathOption: &str = "LogPathOption";
}

names! {
    /// The API name of Consul that `version` returns.
    ConsulVersion1: &str = "consulv1";
    /// The name of etcd without a version.
    EtcdBaseVersion: &str = "etcd";
    /// The API name of etcd that `version` returns.
    EtcdVersion3: &str = "etcdv3";
    /// The API name of the memory store that `version` returns.
    MemVersion1: &str = "memv1";
    /// The API name of the file store that `version` returns.
    BoltVersion1: &str = "boltv1";
    /// The API name of ZooKeeper that `version` returns.
    ZookeeperVersion1: &str = "zookeeperv1";
}

names! {
    /// How long to wait for a lock by default.
    DefaultLockTryDuration: Duration = Duration::from_secs(300);
    /// The separator between the segments of a key.
    DefaultSeparator: &str = "/";
    /// The port where members of an etcd cluster reach each other.
    PeerPort: &str = "2380";
    /// The port where clients reach etcd.
    ClientPort: &str = "2379";
}

names! {
    /// The watch was stopped.
    ErrWatchStopped: ErrorKind = ErrorKind::WatchStopped;
    /// The key does not exist.
    ErrNotFound: ErrorKind = ErrorKind::NotFound;
    /// The key exists already.
    ErrExist: ErrorKind = ErrorKind::AlreadyExists;
    /// A value could not be encoded or decoded.
    ErrUnmarshal: ErrorKind = ErrorKind::Serialization;
    /// An argument of the call is wrong.
    ErrIllegal: ErrorKind = ErrorKind::InvalidArgument;
    /// The key has another value than the given one.
    ErrValueMismatch: ErrorKind = ErrorKind::ValueMismatch;
    /// The value is empty. No call returns this, because every store takes empty values.
    ErrEmptyValue: ErrorKind = ErrorKind::Detailed(DetailedError::EmptyValue);
    /// The key was written after the given index.
    ErrModified: ErrorKind = ErrorKind::Modified;
    /// The lease for the TTL has ended.
    ErrSetTTLFailed: ErrorKind = ErrorKind::LeaseNotFound;
    /// The guard belongs to another store or handle.
    ErrInvalidLock: ErrorKind = ErrorKind::InvalidLock;
    /// There is a user name without a password. It equals every wrong option; [`DetailedError::NoPassword`] only this one.
    ErrNoPassword: ErrorKind = ErrorKind::InvalidConfig;
    /// The store does not take these credentials.
    ErrAuthNotSupported: ErrorKind = ErrorKind::Detailed(DetailedError::AuthNotSupported);
    /// One half of a certificate pair is missing. It equals every wrong option; [`DetailedError::NoCertificate`] only this one.
    ErrNoCertificate: ErrorKind = ErrorKind::InvalidConfig;
    /// There is no such permission. It equals every wrong argument; [`DetailedError::UnknownPermission`] only this one.
    ErrUnknownPermission: ErrorKind = ErrorKind::InvalidArgument;
    /// The cluster has no such member.
    ErrMemberDoesNotExist: ErrorKind = ErrorKind::MemberNotFound;
    /// The lock was lost.
    ErrLockRefreshFailed: ErrorKind = ErrorKind::LockLost;
    /// The lock was held longer than allowed.
    ErrLockHoldTimeoutTriggered: ErrorKind = ErrorKind::LockHoldTimeout;
    /// The store cannot be reached.
    ErrNoConnection: ErrorKind = ErrorKind::Unavailable;
    /// The store's cluster has lost its quorum.
    ErrNoQuorum: ErrorKind = ErrorKind::NoQuorum;
    /// A snapshot can only be written with `snap_put`.
    ErrSnap: ErrorKind = ErrorKind::ReadOnly;
    /// The options cannot be combined. No call returns this, because every store has snapshots.
    ErrSnapWithInterfaceNotSupported: ErrorKind = ErrorKind::Detailed(DetailedError::SnapWithInterfaceNotSupported);
    /// A select or copy function is missing. No call returns this, because the compiler requires both.
    ErrIllegalSelect: ErrorKind = ErrorKind::Detailed(DetailedError::IllegalSelect);
}

names! {
    /// The store cannot do this, or there is no store with this name.
    ErrNotSupported: DetailedError = DetailedError::NotSupported;
    /// The store does not grant this TTL, or no TTL at all.
    ErrTTLNotSupported: DetailedError = DetailedError::TtlNotSupported;
    /// The history that the watch needs was compacted.
    ErrWatchRevisionCompacted: DetailedError = DetailedError::WatchRevisionCompacted;
}

/// The constant `Name` of each store's package in the Go library: `use kvdb::portworx::stores::v3;`.
pub mod stores {
    macro_rules! packages {
        ($($package:ident $name:literal $store:literal,)*) => {$(
            #[doc = $store]
            pub mod $package {
                /// The name that opens this store.
                pub const Name: &str = $name;
            }
        )*};
    }

    packages! {
        bolt "bolt-kv" "The file. It is a redb file here.",
        consul "consul-kv" "Consul.",
        mem "kv-mem" "Memory.",
        v3 "etcdv3-kv" "etcd v3.",
        zookeeper "zookeeper-kv" "ZooKeeper.",
    }
}

/// Returns the name of a store in the Go library. Other stores keep their name.
pub(super) fn store_name(backend: &'static str) -> &'static str {
    match GoStore::of(backend) {
        GoStore::Etcd => stores::v3::Name,
        GoStore::Consul => stores::consul::Name,
        GoStore::ZooKeeper => stores::zookeeper::Name,
        GoStore::Bolt => stores::bolt::Name,
        GoStore::Memory => stores::mem::Name,
        GoStore::Other => backend,
    }
}

/// Returns the name of a wrapper in the Go library. Other wrappers keep their name.
pub(super) fn wrapper_name(wrapper: &'static str) -> WrapperName {
    match wrapper {
        "log" => Wrapper_Log,
        "no-quorum" => Wrapper_NoQuorum,
        other => other,
    }
}
