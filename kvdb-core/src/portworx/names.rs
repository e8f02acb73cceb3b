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
/// Flags for `compare_and_set` and `compare_and_delete`.
pub type KVFlags = KvFlags;
/// A callback for failures that no call can report.
pub type FatalErrorCB = FatalCallback;
/// The name of a wrapper.
pub type WrapperName = &'static str;

/// An existing key was written.
pub const KVSet: KvAction = KvAction::Set;
/// A new key was written.
pub const KVCreate: KvAction = KvAction::Create;
/// The pair was read.
pub const KVGet: KvAction = KvAction::Get;
/// The key was deleted.
pub const KVDelete: KvAction = KvAction::Delete;
/// The key's TTL expired. With `compat=portworx`, expired keys are reported as [`KVDelete`] instead, as in Go.
pub const KVExpire: KvAction = KvAction::Expire;
/// The action is unknown. The misspelled name matches the Go library.
pub const KVUknown: KvAction = KvAction::Unknown;

/// The key must exist.
pub const KVPrevExists: KvFlags = KvFlags::PREV_EXISTS;
/// The key must have the same created index as the pair.
pub const KVCreatedIndex: KvFlags = KvFlags::CREATED_INDEX;
/// The key must have the same modified index as the pair. 0 means that the key must not exist.
pub const KVModifiedIndex: KvFlags = KvFlags::MODIFIED_INDEX;
/// The key is written with the pair's TTL.
pub const KVTTL: KvFlags = KvFlags::TTL;

/// The bit in [`super::Portworx::capabilities_number`] for stores where a watch delivers every write, in order.
pub const KVCapabilityOrderedUpdates: u32 = Capabilities::ORDERED_UPDATES.bits();

/// Read access.
pub const ReadPermission: PermissionType = PermissionType::Read;
/// Write access.
pub const WritePermission: PermissionType = PermissionType::Write;
/// Read and write access.
pub const ReadWritePermission: PermissionType = PermissionType::ReadWrite;

/// No wrapper.
pub const Wrapper_None: WrapperName = "Wrapper_None";
/// The wrapper that logs every call.
pub const Wrapper_Log: WrapperName = "Wrapper_Log";
/// The wrapper that rejects calls while the store has no quorum.
pub const Wrapper_NoQuorum: WrapperName = "Wrapper_NoQuorum";

/// The option for the user name.
pub const UsernameKey: &str = "Username";
/// The option for the password.
pub const PasswordKey: &str = "Password";
/// The option for the path of the CA certificate.
pub const CAFileKey: &str = "CAFile";
/// The option for the path of the client certificate.
pub const CertFileKey: &str = "CertFile";
/// The option for the path of the client's private key.
pub const CertKeyFileKey: &str = "CertKeyFile";
/// The option for the path of the trusted CA certificate. etcd prefers it to [`CAFileKey`]; the other stores do not.
pub const TrustedCAFileKey: &str = "TrustedCAFile";
/// The option that makes a missing client certificate an error on etcd. The other stores ignore it.
pub const ClientCertAuthKey: &str = "ClientCertAuth";
/// An option that is accepted but ignored, because calls are retried until their `timeout` elapses.
pub const RetryCountKey: &str = "RetryCount";
/// The option for the ACL token, on stores that have access control lists.
pub const ACLTokenKey: &str = "ACLToken";
/// The option for the TLS server name on Consul. The other stores ignore it.
pub const CAAuthAddress: &str = "CAAuthAddress";
/// The option that accepts any server certificate.
pub const InsecureSkipVerify: &str = "InsecureSkipVerify";
/// The option for the scheme of the endpoints, `http` or `https`.
pub const TransportScheme: &str = "TransportScheme";
/// The option for the path of the log file.
pub const LogPathOption: &str = "LogPathOption";

/// The API name that `version` returns for Consul.
pub const ConsulVersion1: &str = "consulv1";
/// The name of etcd without a version.
pub const EtcdBaseVersion: &str = "etcd";
/// The API name that `version` returns for etcd.
pub const EtcdVersion3: &str = "etcdv3";
/// The API name that `version` returns for the memory store.
pub const MemVersion1: &str = "memv1";
/// The API name that `version` returns for the file store.
pub const BoltVersion1: &str = "boltv1";
/// The API name that `version` returns for ZooKeeper.
pub const ZookeeperVersion1: &str = "zookeeperv1";

/// How long to wait for a lock by default.
pub const DefaultLockTryDuration: Duration = Duration::from_mins(5);
/// The separator between the segments of a key.
pub const DefaultSeparator: &str = "/";
/// The port where members of an etcd cluster reach each other.
pub const PeerPort: &str = "2380";
/// The port where clients reach etcd.
pub const ClientPort: &str = "2379";

/// The watch was stopped.
pub const ErrWatchStopped: ErrorKind = ErrorKind::WatchStopped;
/// The key does not exist.
pub const ErrNotFound: ErrorKind = ErrorKind::NotFound;
/// The key already exists.
pub const ErrExist: ErrorKind = ErrorKind::AlreadyExists;
/// A value could not be encoded or decoded.
pub const ErrUnmarshal: ErrorKind = ErrorKind::Serialization;
/// An argument is invalid.
pub const ErrIllegal: ErrorKind = ErrorKind::InvalidArgument;
/// The key's value differs from the expected value.
pub const ErrValueMismatch: ErrorKind = ErrorKind::ValueMismatch;
/// The value is empty. No call returns this error, because every store accepts empty values.
pub const ErrEmptyValue: ErrorKind = ErrorKind::Detailed(DetailedError::EmptyValue);
/// The key was written after the given index.
pub const ErrModified: ErrorKind = ErrorKind::Modified;
/// The lease that backs the TTL has ended.
pub const ErrSetTTLFailed: ErrorKind = ErrorKind::LeaseNotFound;
/// The guard belongs to another store or handle, or others are using the lock in an incompatible way.
pub const ErrInvalidLock: ErrorKind = ErrorKind::InvalidLock;
/// A user name was given without a password. This constant matches every `InvalidConfig` error, so use
/// [`DetailedError::NoPassword`] to match only this case.
pub const ErrNoPassword: ErrorKind = ErrorKind::InvalidConfig;
/// The store does not support this kind of credentials.
pub const ErrAuthNotSupported: ErrorKind = ErrorKind::Detailed(DetailedError::AuthNotSupported);
/// The client certificate or its private key is missing. This constant matches every `InvalidConfig` error, so use
/// [`DetailedError::NoCertificate`] to match only this case.
pub const ErrNoCertificate: ErrorKind = ErrorKind::InvalidConfig;
/// The permission is unknown. This constant matches every `InvalidArgument` error, so use
/// [`DetailedError::UnknownPermission`] to match only this case.
pub const ErrUnknownPermission: ErrorKind = ErrorKind::InvalidArgument;
/// The cluster has no such member.
pub const ErrMemberDoesNotExist: ErrorKind = ErrorKind::MemberNotFound;
/// The lock was lost.
pub const ErrLockRefreshFailed: ErrorKind = ErrorKind::LockLost;
/// The lock was held longer than allowed.
pub const ErrLockHoldTimeoutTriggered: ErrorKind = ErrorKind::LockHoldTimeout;
/// The store cannot be reached.
pub const ErrNoConnection: ErrorKind = ErrorKind::Unavailable;
/// The store's cluster has lost its quorum.
pub const ErrNoQuorum: ErrorKind = ErrorKind::NoQuorum;
/// You tried to write to a snapshot with a method other than `snap_put`.
pub const ErrSnap: ErrorKind = ErrorKind::ReadOnly;
/// The options cannot be combined. No call returns this, because every store has snapshots.
pub const ErrSnapWithInterfaceNotSupported: ErrorKind =
    ErrorKind::Detailed(DetailedError::SnapWithInterfaceNotSupported);
/// A select or copy function is missing. No call returns this, because the compiler requires both.
pub const ErrIllegalSelect: ErrorKind = ErrorKind::Detailed(DetailedError::IllegalSelect);

/// The store does not support the operation, or there is no store with this name.
pub const ErrNotSupported: DetailedError = DetailedError::NotSupported;
/// The store cannot grant this TTL, or does not support TTLs at all.
pub const ErrTTLNotSupported: DetailedError = DetailedError::TtlNotSupported;
/// The history that the watch needs was compacted.
pub const ErrWatchRevisionCompacted: DetailedError = DetailedError::WatchRevisionCompacted;

/// The `Name` constants from the Go library's store packages. Import a package with `use kvdb::portworx::stores::v3;`.
pub mod stores {
    macro_rules! packages {
        ($($package:ident $name:literal $store:literal,)*) => {$(
            #[doc = $store]
            pub mod $package {
                /// The name to pass to `new` to open this store.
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
