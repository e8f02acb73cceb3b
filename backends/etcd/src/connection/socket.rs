//! The I/O below hyper. It sends the frames of a call in one write, and shows each read to a [`PrefaceDetector`].
//!
//! Hyper flushes after a call's headers, after a body of 256 bytes or more, and at the end of the request. Each write
//! costs a system call and a packet, and wakes the server.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

use crate::connection::preface::PrefaceDetector;

/// A connection that defers each flush until its task is polled again and writes nothing more. There is no timer, so a
/// call never waits for a later one. A full buffer is written immediately.
pub(crate) struct Socket<T> {
    io: BufWriter<T>,
    /// Whether bytes were written since the last attempt to flush.
    has_grown: bool,
    preface: PrefaceDetector,
}

impl<T: AsyncWrite> Socket<T> {
    pub(crate) fn new(io: T, preface: PrefaceDetector) -> Self {
        Self { io: BufWriter::new(io), has_grown: false, preface }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Socket<T> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = ready!(Pin::new(&mut self.io).poll_read(context, into));
        Poll::Ready(self.preface.note_read(read.map(|()| into.filled().get(before..).unwrap_or_default())))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Socket<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        let written = self.preface.after_preface(written);
        self.has_grown = written.is_ready() && !self.io.buffer().is_empty();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_grown) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let flushed = Pin::new(&mut self.io).poll_flush(context);
        self.preface.after_preface(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.io).poll_shutdown(context);
        self.preface.after_preface(closed)
    }
}
