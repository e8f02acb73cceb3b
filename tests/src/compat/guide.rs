//! Checks that the rustdoc for users of Go libraries has every name of the library.

/// What portworx/kvdb exports.
const PORTWORX: &str = "
    New Register DatastoreInit DatastoreVersion RegisterWrapper WrapperInit AddWrapper RemoveWrapper WrapperName
    Wrapper_None Wrapper_Log Wrapper_NoQuorum KvdbWrapper WrappedKvdb SetWrappedKvdb Removed SetInstance Instance
    Version LogFatalErrorCB FatalErrorCB SetFatalCb SetLockHoldDuration GetLockHoldDuration GetLockTryDuration KVPair
    KVPairs KVAction KVFlags Capabilities KVCapabilityOrderedUpdates Get GetVal GetWithCopy Put Create Update Delete
    DeleteTree Keys Enumerate EnumerateWithSelect EnumerateKVPWithSelect CopySelect EnumerateSelect EnumerateKVPSelect
    CopyKVPSelect CompareAndSet CompareAndDelete WatchKey WatchTree WatchCB Snapshot SnapPut TxNew Tx Prepare Commit
    Abort NewUpdatesCollector UpdatesCollector ReplayUpdates ReplayCb Lock LockWithID LockWithTimeout IsKeyLocked Unlock
    Serialize Deserialize Compact AddUser RemoveUser GrantUserAccess RevokeUsersAccess PermissionType Controller
    AddMember AddLearner RemoveMember RemoveMemberByID UpdateMember ListMembers SetEndpoints GetEndpoints Defragment
    MemberInfo ControllerNotSupported PeerPort ClientPort Username Password CAFile CertFile CertKeyFile TrustedCAFile
    ClientCertAuth RetryCount ACLToken CAAuthAddress InsecureSkipVerify TransportScheme LogPathOption ErrNotSupported
    ErrWatchStopped ErrNotFound ErrExist ErrUnmarshal ErrIllegal ErrValueMismatch ErrEmptyValue ErrModified
    ErrSetTTLFailed ErrTTLNotSupported ErrInvalidLock ErrNoPassword ErrAuthNotSupported ErrNoCertificate
    ErrUnknownPermission ErrMemberDoesNotExist ErrWatchRevisionCompacted ErrLockRefreshFailed ErrLockHoldTimeoutTriggered
    ErrNoConnection ErrNoQuorum ErrSnap ErrSnapWithInterfaceNotSupported ErrIllegalSelect
";

/// What hmetcd exports.
const HMETCD: &str = "
    Open Close Kvi Kvi_KV Kvs_etcd Kvs_mem DistLock DistTimedLock DistUnlock Store TempKey Get GetRange Delete Transaction
    TAS Watch WatchWithCB WatchCBCancel WatchCBFunc WatchCBHandle KVC_KEYCHANGE_INVAL KVC_KEYCHANGE_PUT
    KVC_KEYCHANGE_DELETE DIST_LOCK_KEY KvcLockResult KVC_LOCK_RSLT_INVALID KVC_LOCK_SET_FAIL KVC_LOCK_OCCUPIED
    KVC_LOCK_GRANTED KVC_LOCK_RELEASE_FAIL KVC_LOCK_RELEASED
";

/// What code-server's package exports.
const CODE_SERVER: &str = "
    WaitFor WatchPrefix KVTransform PersistentLease NewPersistentLease Close Key SetValue Snapshot Tree
";

/// What lainlet's store exports.
const LAINLET: &str = "
    Register New CreateEndpoints Initializer Store Get GetTree Put Delete Exists Watch WatchTree List Close KVPair Event
    Action ERROR GET SET UPDATE DELETE INIT ErrBackendNotSupported ErrCallNotSupported ErrNotReachable ErrCannotLock
    ErrKeyModified ErrKeyNotFound ErrPreviousNotSpecified ErrKeyExists
";

/// The test that looks for each name in its module's documentation.
#[must_use]
pub fn test() -> libtest_mimic::Trial {
    libtest_mimic::Trial::test("guide: the modules' docs have every Go name", || {
        for (library, source, names) in [
            ("portworx/kvdb", include_str!("../../../kvdb-core/src/portworx/mod.rs"), PORTWORX),
            ("hmetcd", include_str!("../../../crates/kvdb-compat/src/hmetcd/mod.rs"), HMETCD),
            ("code-server", include_str!("../../../crates/kvdb-compat/src/code_server.rs"), CODE_SERVER),
            ("libkv", include_str!("../../../crates/kvdb-compat/src/libkv/mod.rs"), LAINLET),
        ] {
            let text: String = source.lines().filter(|line| line.starts_with("//!")).collect();
            let missing: Vec<_> =
                names.split_whitespace().filter(|name| !text.contains(&format!("`{name}`"))).collect();
            if !missing.is_empty() {
                return Err(format!("the module for {library} lacks {missing:?}").into());
            }
        }
        Ok(())
    })
}
