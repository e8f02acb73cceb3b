// Every name at the root, in the prelude and in `recipes`.
mod root {
    use kvdb::{
        AdminReply, AdminRequest, AtOnce, Backend, Batch, Before, Bytes, Call, CallOptions, Capabilities, Change,
        Changes, Compare, Comparison, Consistency, DeleteOptions, Deleted, End, Entry, Error, ErrorKind, Event,
        FatalCallback, Feed, Fence, Fetched, GetOptions, Guard, Handle, Info, Intercepted, Interceptor, IntoValue, Key,
        KeyRange, KvAction, KvFlags, KvPair, Kvdb, KvdbExt, Lease, LeaseChange, LeaseId, LeaseInfo, Limits,
        ListOptions, ListPage, Listing, LockGuard, LockHolder, LockMode, LockOptions, MakeWrapper, MemberInfo,
        NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn, OnGap, Op, OpResult, Operation,
        Options, Outcome, Page, Pages, PermissionType, Pin, Placement, Precondition, PutOptions, Read, Result, Retry,
        Revision, Scan, Secret, Snapshot, SnapshotOptions, Subject, Target, Tx, Txn, TxnOp, TxnReply, TxnResult,
        Version, Watch, WatchOptions, WatchSpec, WatchStart, Wrapper, WrapperFactory, WrapperRegistration, absent,
        attached, backends, blocking, builders, connect, connect_with, created, delete, get, instance, inventory,
        modified, new, options, portworx, prelude, present, put, recipes, register_wrapper, registry, set_instance,
        toolkit, value, version, version_at, wrapper_factories, wrappers,
    };
}

mod prelude {
    use kvdb::prelude::{
        Bytes, CallOptions, Capabilities, Compare, Consistency, Error, ErrorKind, Event, Fence, Handle, IntoValue,
        KvAction, KvPair, Kvdb, KvdbExt, Lease, LeaseId, LeaseInfo, LockGuard, LockHolder, OnGap, Options, Result,
        Retry, Revision, Snapshot, Target, Tx, TxnOp, TxnReply, TxnResult, Watch, absent, attached, created, delete,
        get, modified, present, put, value, version,
    };
}

mod recipes {
    use kvdb::recipes::{
        CallbackWatch, Campaign, Condition, Diff, Difference, Election, ElectionEvent, ElectionOptions, Leader,
        LeaderWatch, LockLoss, LockManager, ManagedLock, Member, MemberRecord, Membership, MembershipWatch, Mirror,
        MirrorProgress, MirrorReason, MirrorStage, OnConflict, PersistentLease, PersistentLeaseOptions,
        PersistentState, PersistentStates, PrefixState, PrefixWatch, Replay, ReplayCallback, RwLock, Semaphore,
        TempKey, Tx, UpdatesCollector, call_back, deserialize, wait_for, wait_for_within, watch_prefix,
    };
}
