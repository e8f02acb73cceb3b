//! ZooKeeper's encoding, *jute*. Numbers are big-endian, and buffers, strings and lists begin with their length. A *frame* is one
//! message, also preceded by its length.
//!
//! No length from a server is trusted: memory is allocated only for bytes that have arrived.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::error::Cause;
use crate::znode::{Acl, Stat};

/// A longer frame is a protocol error. The backend keeps its replies far below this.
const LONGEST_FRAME: usize = 1 << 30;
/// How many bytes one read can return.
const READ_BYTES: usize = 16 << 10;
/// The buffer of a longer frame is not reused.
const LARGE_FRAME: usize = 1 << 20;

pub(super) struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    /// Appends a frame with what `write` writes.
    pub(super) fn frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        write(&mut Writer(out));
        if let Some((prefix, body)) = out.get_mut(start..).and_then(<[u8]>::split_first_chunk_mut) {
            *prefix = length(body.len()).to_be_bytes();
        }
    }

    pub(super) fn int(&mut self, value: i32) -> &mut Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub(super) fn long(&mut self, value: i64) -> &mut Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub(super) fn flag(&mut self, value: bool) -> &mut Self {
        self.0.push(value.into());
        self
    }

    pub(super) fn buffer(&mut self, value: &[u8]) -> &mut Self {
        self.int(length(value.len())).0.extend_from_slice(value);
        self
    }

    pub(super) fn string(&mut self, value: &str) -> &mut Self {
        self.buffer(value.as_bytes())
    }

    pub(super) fn acl(&mut self, entries: &[Acl]) -> &mut Self {
        self.int(length(entries.len()));
        for entry in entries {
            self.int(entry.permissions).string(&entry.scheme).string(&entry.id);
        }
        self
    }
}

/// Requests are checked against `max_request_bytes`, so their lengths fit.
fn length(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

/// The unread part of a frame.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Cause> {
        let (array, rest) = self.0.split_first_chunk().ok_or(Cause::Malformed)?;
        self.0 = rest;
        Ok(*array)
    }

    pub(super) fn int(&mut self) -> Result<i32, Cause> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> Result<i64, Cause> {
        self.array().map(i64::from_be_bytes)
    }

    pub(super) fn flag(&mut self) -> Result<bool, Cause> {
        self.array().map(|[byte]| byte != 0)
    }

    /// Reads the length of a buffer or a list. -1 stands for Java's `null`, which counts as empty.
    fn length(&mut self) -> Result<usize, Cause> {
        match self.int()? {
            -1 => Ok(0),
            length => usize::try_from(length).map_err(|_| Cause::Malformed),
        }
    }

    pub(super) fn buffer(&mut self) -> Result<&'a [u8], Cause> {
        let length = self.length()?;
        self.0.split_off(..length).ok_or(Cause::Malformed)
    }

    pub(super) fn string(&mut self) -> Result<String, Cause> {
        str::from_utf8(self.buffer()?).map(str::to_owned).map_err(|_| Cause::Malformed)
    }

    /// Each item consumes bytes, so a false length ends at the end of the frame.
    pub(super) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, Cause>) -> Result<Vec<T>, Cause> {
        (0..self.length()?).map(|_| item(self)).collect()
    }

    pub(super) fn acl(&mut self) -> Result<Vec<Acl>, Cause> {
        self.list(|entry| Ok(Acl { permissions: entry.int()?, scheme: entry.string()?, id: entry.string()? }))
    }

    pub(super) fn stat(&mut self) -> Result<Stat, Cause> {
        let czxid = self.long()?;
        let mzxid = self.long()?;
        // The times of the creation and of the last write.
        self.array::<16>()?;
        Ok(Stat {
            czxid,
            mzxid,
            version: self.int()?,
            cversion: self.int()?,
            aversion: self.int()?,
            ephemeral_owner: self.long()?,
            data_length: self.int()?,
            num_children: self.int()?,
            pzxid: self.long()?,
        })
    }
}

/// A reply or an event.
#[derive(Debug)]
pub(super) struct Frame {
    /// The number of the request, or a negative number for events, pings and logins.
    pub(super) xid: i32,
    /// The last transaction that the server had applied. In the reply to a write, it is that write.
    pub(super) zxid: i64,
    error: i32,
    body: Bytes,
}

impl Frame {
    pub(super) fn parse(bytes: &Bytes) -> Result<Self, Cause> {
        let mut header = Reader(bytes);
        Ok(Self { xid: header.int()?, zxid: header.long()?, error: header.int()?, body: bytes.slice_ref(header.0) })
    }

    /// # Errors
    /// Returns the server's error, if the request has failed.
    pub(super) fn body(&self) -> Result<Reader<'_>, Cause> {
        Cause::check(self.error).map(|()| Reader(&self.body))
    }
}

/// The bytes that have arrived on a connection.
#[derive(Default)]
pub(super) struct Incoming(BytesMut);

impl Incoming {
    /// Waits for more bytes. This is cancel safe.
    pub(super) async fn fill(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        self.0.reserve(READ_BYTES);
        match stream.read_buf(&mut self.0).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Returns the length prefix of the next frame, once that has arrived.
    pub(super) fn announced(&self) -> Option<usize> {
        self.0.first_chunk().map(|prefix| u32::from_be_bytes(*prefix) as usize)
    }

    /// Removes the next frame, if it is complete.
    pub(super) fn pop(&mut self) -> Result<Option<Bytes>, Cause> {
        let Some(length) = self.announced() else { return Ok(None) };
        if length > LONGEST_FRAME {
            return Err(Cause::Malformed);
        }
        if self.0.len() < 4 + length {
            return Ok(None);
        }
        self.0.advance(4);
        let frame = self.0.split_to(length).freeze();
        if length > LARGE_FRAME {
            self.0 = BytesMut::from(&*self.0);
        }
        Ok(Some(frame))
    }
}
