//! The refusals that a caller can lift by making a choice.

/// Why an import, a restore or a mirror has refused to continue. Returned by [`Error::refusal`](super::Error::refusal).
///
/// The error's message names the methods that lift the refusal. A program with its own interface can match on this type
/// instead, and add its own advice to [`Error::reason`](super::Error::reason).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The copy of a leased key would have to expire, but cannot.
    CannotExpire,
    /// The domain of a restore has lock holders or workers.
    InUse,
    /// Keys have changed during a restore.
    ChangedDuringRestore,
    /// These keys have a lease now, and differ from the dump.
    LeasedKeys(Vec<String>),
    /// These leased keys would be replaced, but an undo could not give them their lifetime back.
    IrreversibleLeases(Vec<String>),
    /// The dump was taken of this other domain.
    OtherDomain(String),
    /// The dump was taken of a domain that contains the handle's.
    EnclosingDomain {
        /// The dump's domain.
        domain: String,
        /// The directories to select in that domain.
        directories: Vec<String>,
        /// The keys to select in that domain.
        keys: Vec<String>,
    },
    /// The handle of a server has no domain, so it reaches the keys of every application.
    NoDomain,
    /// A selection matches nothing, but this similar key exists.
    MeantKey(String),
    /// A selection matches nothing, but this similar directory exists.
    MeantDirectory(String),
    /// A mirror can continue only by comparing all keys, which may delete some.
    NeedsComparison,
    /// A mirror's source has lost data.
    SourceLostData,
    /// A mirror would delete or overwrite keys that may exist nowhere else.
    ProtectedKeys,
    /// Other writers have more keys among a mirror's copies than it can keep track of.
    TooManyForeignKeys,
}
