//! The protocol between a peer and the owner. Messages are postcard-encoded, length-prefixed frames.
//!
//! The owner first sends a [`Welcome`]. The peer then sends [`PeerRequest`]s, and the owner replies with [`Response`]s. Lists,
//! watches and backups are *streams*, which have several replies. Each stream has a flow-control *window* that the peer
//! replenishes as it reads.

use std::io;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kvdb_core::backend::{
    Batch, Bytes, Changes, Error, ErrorKind, Fetched, Key, KeyRange, LeaseId, LeaseInfo, NativeReply, NativeTxn,
    Outcome, Page, Read, Retry, Revision, Scan, WatchSpec,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use crate::history::HistoryLimits;

/// The protocol version. Raise it if the encoding of a message changes, including the `kvdb_core` types in it. A peer
/// refuses an owner of another version, so all processes that share a file must then be upgraded together.
pub(super) const VERSION: u32 = 1;

/// How many bytes of a stream the owner may send ahead of its reader.
pub(super) const WINDOW: usize = 64 << 10;

/// Returns how much of the window a frame uses. A reader replenishes the window once half is used, so capping the cost at
/// half lets any frame fit.
pub(super) fn cost(frame: &[u8]) -> usize {
    frame.len().min(WINDOW / 2)
}

/// `version` must be the first field in every protocol version.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Welcome {
    pub(super) version: u32,
    pub(super) store: u128,
    pub(super) epoch: u128,
}

/// The optional requests that the owner accepts. This follows the [`Welcome`] in the same frame. Releases before 0.2.0
/// neither send nor read it, and disconnect a peer whose request they do not know.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Accepts {
    pub(super) history_limits: bool,
}

/// A request about a call carries the id that the peer assigned to the call.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum PeerRequest {
    Call(u64, Call),
    /// Credits this many bytes back to the stream's window.
    More(u64, usize),
    Cancel(u64),
    /// The peer's history limits, if it sets any. They precede its calls.
    HistoryLimits(HistoryLimits),
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Call {
    Get(Key, Read),
    Commit(Batch),
    Txn(NativeTxn),
    Grant(Duration),
    KeepAlive(LeaseId),
    Revoke(LeaseId),
    LeaseInfo(LeaseId),
    Compact(Revision),
    List(KeyRange, Scan),
    Watch(WatchSpec),
    Backup,
}

impl Call {
    /// Returns whether the call has several replies, ending with `Done` or `Failed`.
    pub(super) const fn is_stream(&self) -> bool {
        matches!(self, Self::List(..) | Self::Watch(_) | Self::Backup)
    }

    /// Returns whether the call changes a key or a lease.
    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Commit(batch) => !batch.ops.is_empty(),
            Self::Txn(txn) => txn.has_write(),
            Self::Grant(_) | Self::KeepAlive(_) | Self::Revoke(_) => true,
            Self::Get(..) | Self::LeaseInfo(_) | Self::Compact(_) | Self::List(..) | Self::Watch(_) | Self::Backup => {
                false
            }
        }
    }

    /// The retry class of the call if its reply is lost.
    pub(super) const fn if_lost(&self) -> Retry {
        match self {
            Self::Commit(_) | Self::Txn(_) | Self::Revoke(_) => Retry::Ambiguous,
            // Retrying a grant is safe, because the duplicate lease has no keys and simply expires.
            _ => Retry::Safe,
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Response {
    Reply(u64, Reply),
    /// The owner is closing the file, and has replied to every call that it executed.
    Goodbye,
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Reply {
    Done,
    Failed(Refusal),
    Fetched(Fetched),
    Outcome(Outcome),
    Txn(NativeReply),
    Lease(LeaseId, Duration),
    Ttl(Duration),
    LeaseInfo(LeaseInfo),
    Page(Page),
    Watching(Revision),
    Changes(Changes),
    Chunk(Bytes),
}

/// An error returned by the owner.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Refusal {
    kind: Kind,
    retry: Retry,
    message: String,
}

/// Declares the kinds of errors that a file store returns.
macro_rules! kinds {
    ($($name:ident $({ $($field:ident: $type:ty),+ })?),+) => {
        #[derive(Debug, Deserialize, Serialize)]
        enum Kind {
            $($name $({ $($field: $type),+ })?),+
        }

        impl From<&ErrorKind> for Kind {
            fn from(kind: &ErrorKind) -> Self {
                match *kind {
                    $(ErrorKind::$name $({ $($field),+ })? => Self::$name $({ $($field),+ })?,)+
                    _ => Self::Internal,
                }
            }
        }

        impl From<Kind> for ErrorKind {
            fn from(kind: Kind) -> Self {
                match kind {
                    $(Kind::$name $({ $($field),+ })? => Self::$name $({ $($field),+ })?,)+
                }
            }
        }
    };
}

kinds! {
    Internal, NotFound, InvalidArgument, InvalidConfig, Unavailable, StoreGone, Corrupt, StorageFull, PermissionDenied, LeaseNotFound,
    TtlNotSupported { min: Duration, max: Option<Duration> }, Compacted { oldest: Revision }, FutureRevision { current: Revision },
    TooLarge { limit: usize }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        // The peer's own handle is still open, and the next owner can serve the call.
        let error = if error == ErrorKind::Closed { handed_over() } else { error };
        let cause = std::error::Error::source(&error).map(|cause| format!(" ({cause})")).unwrap_or_default();
        let message = format!("{}{cause}", error.message());
        Self::Failed(Refusal { kind: error.kind().into(), retry: error.retry(), message })
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.kind.into(), refusal.message).with_retry(refusal.retry)
    }
}

/// Returns the error for a call that was not executed because the owner is closing the file.
pub(super) fn handed_over() -> Error {
    Error::new(ErrorKind::Unavailable, "the file passes to another process: try again")
}

/// Makes a read's disk error retryable. The store has failed, but a shared file is reopened automatically.
pub(super) fn as_outage(error: Error) -> Error {
    match error.kind() {
        ErrorKind::StorageFull => {
            Error::new(ErrorKind::Unavailable, "the disk is full: make room on it").with_source(error)
        }
        ErrorKind::Unavailable => error.with_retry(Retry::Safe),
        _ => error,
    }
}

/// Makes a write retryable if a failed store rejected it, because a shared file is reopened after a disk failure.
pub(super) fn as_retryable(error: Error) -> Error {
    let is_refusal = error == ErrorKind::Unavailable && error.retry() == Retry::Never;
    if is_refusal { error.with_retry(Retry::Safe) } else { error }
}

pub(super) type Frames = FramedRead<OwnedReadHalf, LengthDelimitedCodec>;

/// Both ends have proved write access to the file, so frames are limited only by the four-byte length prefix.
fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(u32::MAX as usize).new_codec()
}

pub(super) fn frames(read: OwnedReadHalf) -> Frames {
    FramedRead::new(read, codec())
}

/// Writes frames from a queue until it closes, flushing queued frames together.
pub(super) async fn write(
    to: OwnedWriteHalf,
    next: impl FnMut(&mut std::task::Context<'_>) -> std::task::Poll<Option<Bytes>>,
) -> io::Result<()> {
    stream::poll_fn(next).map(Ok).forward(FramedWrite::new(to, codec())).await
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    // Encoding fails only for sequences of unknown length, and no message contains one.
    postcard::to_vec(message).unwrap_or_default().into()
}

pub(super) fn decode<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    postcard::from_bytes(frame).map_err(io::Error::other)
}

/// Decodes the owner's first frame.
pub(super) fn decode_welcome(frame: &[u8]) -> io::Result<(Welcome, Accepts)> {
    let (welcome, rest) = postcard::take_from_bytes(frame).map_err(io::Error::other)?;
    Ok((welcome, if rest.is_empty() { Accepts::default() } else { decode(rest)? }))
}

#[cfg(test)]
mod tests {
    use kvdb_core::backend::{
        Change, Comparison, Entry, Guard, LeaseChange, NativeCompare, NativeOp, NativeResult, NativeSubject, Op,
        OpResult,
    };

    use super::*;

    /// Release 75ab508 speaks version 1 and rejects any other. If this test fails, restore the encoding and `VERSION`.
    #[test]
    fn the_messages_of_version_1_keep_their_bytes() {
        let (key, value, lease) = (Key::from("k"), Bytes::from("v"), LeaseId::Number(7));
        let (range, revision, ttl) = (KeyRange::prefix(b"k"), Revision::new(3), Duration::from_millis(1_500));
        let ops = vec![
            Op::Put { key: key.clone(), value: value.clone(), lease: Some(lease.clone()), previous: true },
            Op::Delete { key: key.clone(), previous: false },
            Op::DeleteRange { range: range.clone() },
        ];
        let guards =
            vec![Guard::Absent(key.clone()), Guard::Present(key.clone()), Guard::Unchanged(key.clone(), revision)];
        let subjects = [NativeSubject::Value(value.clone()), NativeSubject::Version(2), NativeSubject::Lease(None)];
        let compare = |subject| NativeCompare { range: range.clone(), comparison: Comparison::Greater, subject };
        let txn = NativeTxn {
            compares: subjects.map(compare).into_iter().chain(guards.iter().map(NativeCompare::from)).collect(),
            then: vec![NativeOp::Get { key: key.clone() }, NativeOp::Txn(NativeTxn::default())],
            otherwise: vec![NativeOp::PutKeeping {
                key: key.clone(),
                value: None,
                lease: LeaseChange::Keep,
                previous: true,
            }],
            ..NativeTxn::default()
        };
        let calls = [
            Call::Get(key.clone(), Read::default()),
            Call::Commit(Batch { guards, ops }),
            Call::Txn(txn),
            Call::KeepAlive(lease.clone()),
            Call::List(range.clone(), Scan::default()),
            Call::Watch(WatchSpec::new(range, Some(revision), true)),
            Call::Backup,
        ];
        let (created, version, entry_lease) = (Revision::new(2), Some(4), Some(lease));
        let entry =
            Entry { key: key.clone(), value, created, modified: revision, version, lease: entry_lease, ttl: Some(ttl) };
        let results = vec![
            OpResult::Put { entry: entry.clone(), previous: None },
            OpResult::Deleted { removed: 1, previous: None },
        ];
        let changes = vec![
            Change::Put { entry: entry.clone(), previous: None },
            Change::Delete { key, revision, expired: true, previous: None },
        ];
        let replies = [
            Error::new(ErrorKind::Compacted { oldest: revision }, "x").with_retry(Retry::Ambiguous).into(),
            Reply::Fetched(Fetched { entry: Some(entry), revision }),
            Reply::Outcome(Outcome::Committed { revision, results }),
            Reply::Txn(NativeReply { succeeded: true, revision, results: vec![NativeResult::List(Page::default())] }),
            Reply::LeaseInfo(LeaseInfo::new(ttl, ttl / 2, vec!["k".to_owned()])),
            Reply::Changes(Changes::Batch { revision, changes }),
            Reply::Chunk(Bytes::new()),
        ];
        let requests = (calls.map(|call| PeerRequest::Call(1, call)), PeerRequest::More(1, 2), PeerRequest::Cancel(1));
        let responses = (replies.map(|reply| Response::Reply(1, reply)), Response::Goodbye);
        let bytes = encode(&(Welcome { version: VERSION, store: 5, epoch: 6 }, requests, responses));
        assert_eq!((VERSION, bytes.len(), crc32fast::hash(&bytes)), (1, 290, 1_956_455_404));
    }

    #[test]
    fn either_end_may_lack_the_optional_requests() {
        let welcome = || Welcome { version: VERSION, store: 5, epoch: 6 };
        assert!(!decode_welcome(&encode(&welcome())).unwrap().1.history_limits);
        let frame = encode(&(welcome(), Accepts { history_limits: true }));
        assert_eq!(frame, [1, 5, 6, 1].as_slice());
        assert!(decode_welcome(&frame).unwrap().1.history_limits);
        assert_eq!(decode::<Welcome>(&frame).unwrap().epoch, 6);
        let limits = HistoryLimits { revisions: Some(7), bytes: None, age_millis: Some(0) };
        assert_eq!(encode(&PeerRequest::HistoryLimits(limits)), [3, 1, 7, 0, 1, 0].as_slice());
    }

    /// The variants that the first test lacks. Postcard sends the position of a variant, so a new one must come last.
    #[test]
    fn the_other_variants_of_version_1_keep_their_bytes() {
        #[track_caller]
        fn pin(message: impl Serialize, released: &[u8]) {
            assert_eq!(encode(&message), released);
        }
        let (lease, revision, ttl) = (|| LeaseId::Number(7), Revision::new(3), Duration::from_secs(2));
        pin(Call::Grant(ttl), &[3, 2, 0]);
        pin(Call::Revoke(lease()), &[5, 0, 14]);
        pin(Call::LeaseInfo(lease()), &[6, 0, 14]);
        pin(Call::Compact(revision), &[7, 3]);
        pin(Reply::Done, &[0]);
        pin(Reply::Outcome(Outcome::Conflict), &[3, 1]);
        pin(Reply::Lease(lease(), ttl), &[5, 0, 14, 2, 0]);
        pin(Reply::Ttl(ttl), &[6, 2, 0]);
        pin(Reply::Watching(revision), &[9, 3]);
        pin(Reply::Changes(Changes::Progress(revision)), &[10, 1, 3]);
        pin([Comparison::Equal, Comparison::NotEqual, Comparison::Less], &[0, 1, 2]);
        pin([Retry::Never, Retry::Safe], &[0, 1]);
        pin([NativeResult::Get(None)], &[1, 0]);
        pin(
            [Kind::Internal, Kind::NotFound, Kind::InvalidArgument, Kind::InvalidConfig, Kind::Unavailable],
            &[0, 1, 2, 3, 4],
        );
        pin(
            [Kind::StoreGone, Kind::Corrupt, Kind::StorageFull, Kind::PermissionDenied, Kind::LeaseNotFound],
            &[5, 6, 7, 8, 9],
        );
        pin(Kind::TtlNotSupported { min: ttl, max: None }, &[10, 2, 0, 0]);
        pin((Kind::FutureRevision { current: revision }, Kind::TooLarge { limit: 4 }), &[12, 3, 13, 4]);
        // If the owner's window were smaller, it could wait forever for a peer that has not yet used half of its own
        // window.
        assert_eq!(WINDOW, 65_536);
    }
}
