//! Reads large uploads in large pieces. rustls asks for 4 KiB at a time, and a system call for each costs more than decryption.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::limits::BUFFER_BYTES;

/// A reader that has a buffer only while data keeps coming, so that idle connections stay small.
pub struct ReadAhead<R> {
    source: R,
    buffer: Option<BytesMut>,
}

impl<R> ReadAhead<R> {
    pub fn new(source: R) -> Self {
        Self { source, buffer: None }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ReadAhead<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(mut buffer) = self.buffer.take() else {
            ready!(Pin::new(&mut self.source).poll_read(cx, output))?;
            self.buffer = (output.remaining() == 0).then(BytesMut::new);
            return Poll::Ready(Ok(()));
        };
        if buffer.is_empty() {
            buffer.reserve(BUFFER_BYTES);
            ready!(pin!(self.source.read_buf(&mut buffer)).poll(cx))?;
        }
        let count = buffer.len().min(output.remaining());
        output.put_slice(&buffer[..count]);
        buffer.advance(count);
        self.buffer = Some(buffer);
        Poll::Ready(Ok(()))
    }
}
