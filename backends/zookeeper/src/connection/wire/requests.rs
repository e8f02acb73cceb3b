//! The requests of a session, and how their replies are read.
//!
//! Each method queues its request at once, before the future is polled. The server runs a session's requests in order, so several
//! calls in a row take one round trip. Dropping a future doesn't cancel its request.

use bytes::Bytes;

use super::codec::{Frame, Reader, Writer};
use super::session::{Reply, Session};
use crate::error::Cause;
use crate::znode::{Acl, Mode, Stat};

/// The numbers of requests.
pub(super) mod op {
    pub(in crate::connection::wire) const ERROR: i32 = -1;
    pub(in crate::connection::wire) const CREATE: i32 = 1;
    pub(in crate::connection::wire) const DELETE: i32 = 2;
    pub(in crate::connection::wire) const EXISTS: i32 = 3;
    pub(in crate::connection::wire) const GET_DATA: i32 = 4;
    pub(in crate::connection::wire) const SET_DATA: i32 = 5;
    pub(in crate::connection::wire) const GET_ACL: i32 = 6;
    pub(in crate::connection::wire) const SET_ACL: i32 = 7;
    pub(in crate::connection::wire) const GET_CHILDREN: i32 = 8;
    pub(in crate::connection::wire) const SYNC: i32 = 9;
    pub(in crate::connection::wire) const PING: i32 = 11;
    pub(in crate::connection::wire) const GET_CHILDREN_2: i32 = 12;
    pub(in crate::connection::wire) const CHECK: i32 = 13;
    pub(in crate::connection::wire) const MULTI: i32 = 14;
    pub(in crate::connection::wire) const CREATE_2: i32 = 15;
    pub(in crate::connection::wire) const REMOVE_WATCHES: i32 = 18;
    pub(in crate::connection::wire) const CREATE_CONTAINER: i32 = 19;
    pub(in crate::connection::wire) const MULTI_READ: i32 = 22;
    pub(in crate::connection::wire) const AUTH: i32 = 100;
    pub(in crate::connection::wire) const SASL: i32 = 102;
    pub(in crate::connection::wire) const GET_EPHEMERALS: i32 = 103;
    pub(in crate::connection::wire) const ADD_WATCH: i32 = 106;
    pub(in crate::connection::wire) const CLOSE_SESSION: i32 = -11;
}

/// The version that matches every version.
pub(crate) const ANY_VERSION: i32 = -1;

/// A znode that never exists, so the servers refuse every write to it.
const NOWHERE: &str = "/zookeeper/kvdb-read-barrier";

/// A write, or a step of a multi. A version of `None` matches any version.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Write<'a> {
    Create { path: &'a str, value: &'a [u8], acl: &'a [Acl], mode: Mode },
    Set { path: &'a str, value: &'a [u8], version: Option<i32> },
    Delete { path: &'a str, version: Option<i32> },
    Check { path: &'a str, version: Option<i32> },
}

impl Write<'_> {
    const fn op(&self) -> i32 {
        match self {
            Self::Create { mode: Mode::Container, .. } => op::CREATE_CONTAINER,
            Self::Create { .. } => op::CREATE,
            Self::Set { .. } => op::SET_DATA,
            Self::Delete { .. } => op::DELETE,
            Self::Check { .. } => op::CHECK,
        }
    }

    fn encode(&self, out: &mut Writer<'_>) {
        match *self {
            Self::Create { path, value, acl, mode } => out.string(path).buffer(value).acl(acl).int(mode as i32),
            Self::Set { path, value, version } => out.string(path).buffer(value).int(version.unwrap_or(ANY_VERSION)),
            Self::Delete { path, version } | Self::Check { path, version } => {
                out.string(path).int(version.unwrap_or(ANY_VERSION))
            }
        };
    }
}

/// The result of a multi, which is applied whole or not at all.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Multi {
    Applied {
        zxid: i64,
        /// For each step, the znode's new `Stat` if the step was a `Set`.
        stats: Vec<Option<Stat>>,
    },
    Refused {
        /// The first step that has failed.
        index: usize,
        cause: Cause,
    },
}

/// A step of a multi-read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeRead {
    Data(String),
    Children(String),
    /// The `Stat` of a generation node or a key's parent. Its data is usually empty, and it can belong to another user.
    Stat(String),
}

impl NodeRead {
    /// Returns a read of each znode's data.
    pub(crate) fn values<'a>(paths: impl IntoIterator<Item = &'a String>) -> Vec<Self> {
        paths.into_iter().cloned().map(Self::Data).collect()
    }

    pub(crate) fn path(&self) -> &str {
        match self {
            Self::Data(path) | Self::Children(path) | Self::Stat(path) => path,
        }
    }
}

/// The result of a [`NodeRead`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Data(Bytes, Stat),
    Children(Vec<String>),
    Failed(Cause),
}

impl Found {
    pub(crate) fn data(self) -> Option<(Bytes, Stat)> {
        match self {
            Self::Data(data, stat) => Some((data, stat)),
            _ => None,
        }
    }
}

/// The names of a znode's children, and the znode's own `Stat` at the same moment.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) children: Vec<String>,
    pub(crate) stat: Stat,
}

impl Session {
    pub(crate) fn exists(&self, path: &str) -> Reply<Option<Stat>> {
        let decode = |frame: &Frame| match frame.body() {
            Err(Cause::NoNode) => Ok(None),
            body => body?.stat().map(Some),
        };
        self.request(op::EXISTS, |out| unwatched(out, path), decode)
    }

    pub(crate) fn get_data(&self, path: &str) -> Reply<(Bytes, Stat)> {
        self.request(op::GET_DATA, |out| unwatched(out, path), |frame| data(&mut frame.body()?))
    }

    pub(crate) fn get_children(&self, path: &str) -> Reply<Vec<String>> {
        self.request(op::GET_CHILDREN, |out| unwatched(out, path), names)
    }

    pub(crate) fn get_children_and_stat(&self, path: &str) -> Reply<Listing> {
        let decode = |frame: &Frame| {
            let mut body = frame.body()?;
            Ok(Listing { children: body.list(Reader::string)?, stat: body.stat()? })
        };
        self.request(op::GET_CHILDREN_2, |out| unwatched(out, path), decode)
    }

    pub(crate) fn get_acl(&self, path: &str) -> Reply<(Vec<Acl>, Stat)> {
        let decode = |frame: &Frame| {
            let mut body = frame.body()?;
            Ok((body.acl()?, body.stat()?))
        };
        self.request(op::GET_ACL, |out| _ = out.string(path), decode)
    }

    pub(crate) fn set_acl(&self, path: &str, acl: &[Acl]) -> Reply<()> {
        self.request(op::SET_ACL, |out| _ = out.string(path).acl(acl).int(ANY_VERSION), nothing)
    }

    /// Returns the paths of the ephemeral znodes that this session owns.
    pub(crate) fn get_ephemerals(&self) -> Reply<Vec<String>> {
        self.request(op::GET_EPHEMERALS, |out| _ = out.string("/"), names)
    }

    pub(crate) fn sync(&self) -> Reply<i64> {
        self.request(op::SYNC, |out| _ = out.string("/"), zxid)
    }

    /// Sends one write, and returns its zxid.
    pub(crate) fn write(&self, write: Write<'_>) -> Reply<i64> {
        self.request(write.op(), |out| write.encode(out), zxid)
    }

    /// Sends a write that is always refused, but that the quorum orders like any other. Returns its zxid.
    pub(crate) fn refused_write(&self) -> Reply<i64> {
        let write = Write::Set { path: NOWHERE, value: b"", version: Some(i32::MAX) };
        let decode = |frame: &Frame| match frame.body() {
            Ok(_) | Err(Cause::NoNode | Cause::NoAuth | Cause::BadVersion) => Ok(frame.zxid),
            Err(cause) => Err(cause),
        };
        self.request(write.op(), |out| write.encode(out), decode)
    }

    /// Returns whether this is a local session that may not have ephemeral znodes. A follower says so only outside a multi. The
    /// request creates nothing, because its parent never exists.
    pub(crate) async fn is_local(&self) -> bool {
        let write = Write::Create { path: &format!("{NOWHERE}/local"), value: b"", acl: &[], mode: Mode::Ephemeral };
        self.write(write).await == Err(Cause::EphemeralOnLocalSession)
    }

    pub(crate) fn multi<'a>(&self, writes: impl IntoIterator<Item = Write<'a>>) -> Reply<Multi> {
        let encode = |out: &mut Writer<'_>| {
            for write in writes {
                write.encode(step_header(out, write.op()));
            }
            end_of_steps(out);
        };
        self.request(op::MULTI, encode, multi)
    }

    /// Reads several znodes atomically.
    pub(crate) fn multi_read(&self, reads: &[&NodeRead]) -> Reply<Vec<Found>> {
        let encode = |out: &mut Writer<'_>| {
            for read in reads {
                let op = if matches!(read, NodeRead::Children(_)) { op::GET_CHILDREN } else { op::GET_DATA };
                unwatched(step_header(out, op), read.path());
            }
            end_of_steps(out);
        };
        self.request(op::MULTI_READ, encode, multi_read)
    }
}

/// Writes the request of a read that sets no watch.
fn unwatched(out: &mut Writer<'_>, path: &str) {
    out.string(path).flag(false);
}

fn step_header<'w, 'o>(out: &'w mut Writer<'o>, op: i32) -> &'w mut Writer<'o> {
    out.int(op).flag(false).int(-1)
}

fn end_of_steps(out: &mut Writer<'_>) {
    out.int(-1).flag(true).int(-1);
}

/// Returns the type of the next result of a multi, or `None` after the last.
fn next_step(body: &mut Reader<'_>) -> Result<Option<i32>, Cause> {
    let op = body.int()?;
    let is_end = body.flag()?;
    // An error's code follows again as its result.
    body.int()?;
    Ok((!is_end).then_some(op))
}

pub(super) fn nothing(frame: &Frame) -> Result<(), Cause> {
    frame.body().map(drop)
}

fn zxid(frame: &Frame) -> Result<i64, Cause> {
    frame.body().map(|_| frame.zxid)
}

pub(super) fn names(frame: &Frame) -> Result<Vec<String>, Cause> {
    frame.body()?.list(Reader::string)
}

/// The value is copied, so that it doesn't keep the whole reply in memory.
pub(super) fn data(body: &mut Reader<'_>) -> Result<(Bytes, Stat), Cause> {
    Ok((Bytes::copy_from_slice(body.buffer()?), body.stat()?))
}

pub(super) fn multi(frame: &Frame) -> Result<Multi, Cause> {
    let mut body = frame.body()?;
    let mut stats = Vec::new();
    let mut is_refused = false;
    while let Some(op) = next_step(&mut body)? {
        let stat = match op {
            // In a refused multi, every result is an error. Those before the failed step have the code 0.
            op::ERROR => {
                if let Err(cause) = Cause::check(body.int()?) {
                    return Ok(Multi::Refused { index: stats.len(), cause });
                }
                is_refused = true;
                None
            }
            op::SET_DATA => Some(body.stat()?),
            op::DELETE | op::CHECK => None,
            op::CREATE => body.buffer().map(|_| None)?,
            // The result of creating a container.
            op::CREATE_2 => data(&mut body).map(|_| None)?,
            _ => return Err(Cause::Malformed),
        };
        stats.push(stat);
    }
    if is_refused { Err(Cause::Malformed) } else { Ok(Multi::Applied { zxid: frame.zxid, stats }) }
}

pub(super) fn multi_read(frame: &Frame) -> Result<Vec<Found>, Cause> {
    let mut body = frame.body()?;
    let mut found = Vec::new();
    while let Some(op) = next_step(&mut body)? {
        found.push(match op {
            op::GET_DATA => data(&mut body).map(|(value, stat)| Found::Data(value, stat))?,
            op::GET_CHILDREN => Found::Children(body.list(Reader::string)?),
            op::ERROR => Found::Failed(Cause::check(body.int()?).err().ok_or(Cause::Malformed)?),
            _ => return Err(Cause::Malformed),
        });
    }
    Ok(found)
}
