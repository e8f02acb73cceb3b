//! The progress of a mirror.

use crate::Revision;

/// The progress of one run of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorProgress {
    /// The current stage.
    pub stage: MirrorStage,
    /// The number of keys and changes that were read from the source.
    pub read: u64,
    /// The number of keys in the source, if they were counted ([`Mirror::counted`](crate::recipes::Mirror::counted)).
    pub total: Option<u64>,
    /// The number of keys that were written to the target.
    pub copied: u64,
    /// The number of keys that were deleted from the target.
    pub deleted: u64,
    /// The number of keys with a lease or a TTL among those that were read. Their copies are permanent, unless
    /// [`Mirror::skip_leased`](crate::recipes::Mirror::skip_leased) leaves them out. Claims of a queue are not counted.
    pub leased: u64,
    /// The bytes of the written keys and values.
    pub bytes: u64,
    /// During a copy, the revision of the source that is copied. Later, the revision up to which the target has all changes.
    pub revision: Revision,
}

/// A stage of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorStage {
    /// It has not started.
    #[default]
    Begin,
    /// It waits until another mirror of the same target ends, or until its lock expires.
    Waiting {
        /// The id of the other mirror, if it is known.
        holder: Option<String>,
    },
    /// It compares all keys and writes the differences.
    Copying(MirrorReason),
    /// It follows the changes of the source.
    Following,
}

/// Why a mirror compares all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorReason {
    /// The target has no position: this is the first run.
    First,
    /// An earlier copy was interrupted. It continues after the last copied key.
    Resumed,
    /// The source no longer has the history since the position.
    Compacted,
    /// The source has lost data: it was restored from a backup, emptied or replaced.
    Restored,
    /// The source keeps no history.
    NoHistory,
    /// The position belongs to another source.
    OtherSource,
    /// The target is empty, although keys were copied before.
    Emptied,
    /// [`Mirror::compare`](crate::recipes::Mirror::compare) was set.
    Asked,
    /// The target has `trim_slashes`, and the trimmed name of a new key may belong to another key.
    NameClash,
    /// The target's `trim_slashes` option has changed since the last run.
    TrimmingChanged,
}

impl MirrorReason {
    /// Returns the reason in plain words.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*;
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// use kvdb::recipes::{Mirror, MirrorStage};
    ///
    /// let mirror = Mirror::new(&from, &to).once().on_progress(|done| match &done.stage {
    ///     MirrorStage::Copying(reason) => println!("compares all keys: {}", reason.describe()),
    ///     stage => println!("{stage:?}"),
    /// });
    /// mirror.run().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::First => "nothing was copied before",
            Self::Resumed => "continuing an interrupted copy",
            Self::Compacted => "the source no longer has the history since the last run; comparing all keys",
            Self::Restored => "the source was restored to an older state; comparing all keys",
            Self::NoHistory => "the source keeps no history; comparing all keys",
            Self::OtherSource => "the last run had another source; comparing all keys",
            Self::Emptied => "the target has lost its keys; copying again",
            Self::Asked => "comparing all keys, as requested",
            Self::TrimmingChanged => "the target's `trim_slashes` has changed; comparing all keys",
            Self::NameClash => "a trimmed name may belong to another key; comparing all keys",
        }
    }
}
