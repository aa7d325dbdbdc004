//! A stream of bytes that is an HTTP body, and that blocking code can write or read.

use std::error::Error;
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame, SizeHint};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

/// Size of the parts that blocking code sends.
const PART_BYTES: usize = 256 * 1024;
/// Parts that wait between a blocking thread and a connection, so that both can work at once.
const WAITING_PARTS_MAX: usize = 4;
/// How long the rest of a refused request is read.
const DISCARD_TIME: Duration = Duration::from_secs(5);

/// A stream of bytes. One that is incomplete ends with an error.
#[derive(Default)]
pub struct TransferBody(UnsyncBoxBody<Bytes, io::Error>);

impl TransferBody {
    /// Wraps a body that arrives over a connection. Its errors have the kind [`ErrorKind::ConnectionAborted`].
    pub fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        Self(body.map_err(|error| interrupted(error.into())).boxed_unsync())
    }

    /// Wraps the body of a request. If that is dropped before its end, the rest is read for a few seconds: a connection that is
    /// closed with unread data is reset, and its client may never see why the request was refused.
    pub fn of_request<B>(body: B) -> Self
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        Self::from_stream(stream::unfold(UnreadRest(Self::new(body)), |mut rest| async move {
            let part = rest.0.next_part().await;
            if !matches!(part, Some(Ok(_))) {
                rest.0 = Self::default();
            }
            part.map(|part| (part, rest))
        }))
    }

    /// Creates a body with these parts.
    pub fn from_stream(parts: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Self(StreamBody::new(parts.fuse().map_ok(Frame::data)).boxed_unsync())
    }

    /// Creates a body with a JSON document.
    pub fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(bytes) => bytes.into(),
            Err(error) => Self::from_stream(stream::iter([Err(io::Error::other(error))])),
        }
    }

    /// Creates a body with what `write` writes on a thread of its own. Writes fail once the body is dropped.
    pub fn written_by(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Self {
        let (parts, mut written) = mpsc::channel(WAITING_PARTS_MAX);
        let writing = on_own_thread(move || {
            let mut writer = PartWriter { part: Vec::new(), parts };
            write(&mut writer)?;
            writer.flush()
        });
        let error = stream::once(writing).filter_map(|ended| async move { ended.err().map(Err) });
        Self::from_stream(stream::poll_fn(move |context| written.poll_recv(context)).map(Ok).chain(error))
    }

    /// Lets `read` read the body on a thread of its own. If the future is dropped, `read` gets an error and no end.
    pub async fn read_by<T: Send + 'static>(
        mut self,
        read: impl FnOnce(&mut dyn BufRead) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, parts) = mpsc::channel(WAITING_PARTS_MAX);
        let reading =
            on_own_thread(move || read(&mut PartReader { part: Bytes::new(), parts, has_ended: false }));
        let mut reading = pin!(reading);
        let feeding = async move {
            loop {
                let part = self.next_part().await.transpose();
                let is_last = !matches!(part, Ok(Some(_)));
                if sender.send(part).await.is_err() || is_last {
                    return;
                }
            }
        };
        tokio::select! {
            read = &mut reading => read,
            () = feeding => reading.await,
        }
    }

    /// Returns the next part, which is not empty; `None` at the end.
    pub async fn next_part(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            match self.0.frame().await?.map(Frame::into_data) {
                Ok(Ok(part)) if !part.is_empty() => return Some(Ok(part)),
                Ok(_) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns the parts.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static {
        self.0.into_data_stream()
    }

    /// Returns the lines of a text. Each may have 16 MiB.
    pub fn into_lines(self) -> impl Stream<Item = io::Result<String>> + Send + Unpin + 'static {
        let reader = StreamReader::new(self.into_stream());
        FramedRead::new(reader, LinesCodec::new_with_max_length(16 << 20)).map_err(io::Error::other)
    }

    /// Waits for the first part. The reason of an early error can then be the answer; a later error only breaks the answer off.
    pub async fn started(mut self) -> io::Result<Self> {
        let Some(first) = self.next_part().await.transpose()? else { return Ok(Self::default()) };
        Ok(Self::from_stream(stream::iter([Ok(first)]).chain(self.into_stream())))
    }

    /// Calls `count` with the size of each part that passes.
    pub fn counted(self, mut count: impl FnMut(u64) + Send + 'static) -> Self {
        Self::from_stream(self.into_stream().inspect_ok(move |part| count(part.len() as u64)))
    }

    /// Adds the size of each part that passes to `total`.
    pub fn counted_in(self, total: Arc<AtomicU64>) -> Self {
        self.counted(move |bytes| {
            total.fetch_add(bytes, Ordering::Relaxed);
        })
    }

    /// Keeps `value` until the body is dropped.
    pub fn holding(self, value: impl Send + 'static) -> Self {
        self.counted(move |_| {
            let _held = &value;
        })
    }

    /// Breaks the body off when `end` resolves.
    pub fn until(self, end: impl Future<Output = io::Error> + Send + 'static) -> Self {
        Self::from_stream(stream::unfold(Some((self, Box::pin(end))), |open| async move {
            let (mut body, mut end) = open?;
            let part = tokio::select! {
                biased;
                error = &mut end => return Some((Err(error), None)),
                part = body.next_part() => part?,
            };
            Some((part, Some((body, end))))
        }))
    }

    /// Reads the whole body, which may have `bytes_max` bytes.
    pub async fn into_bytes(mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(part) = self.next_part().await.transpose()? {
            if bytes.len() + part.len() > bytes_max {
                let text = format!("the body has more than {bytes_max} bytes");
                return Err(io::Error::new(ErrorKind::InvalidData, text));
            }
            bytes.extend_from_slice(&part);
        }
        Ok(bytes)
    }

    /// Reads a JSON document of at most `bytes_max` bytes.
    pub async fn into_json<T: DeserializeOwned>(self, bytes_max: usize) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.into_bytes(bytes_max).await?)?)
    }
}

/// Starts `work` at once, and returns the future of its result. The thread is not one of a pool: a transfer may take hours, and
/// may give the thread the rights of a task's user.
fn on_own_thread<T, W>(work: W) -> impl Future<Output = io::Result<T>> + Send + 'static
where
    T: Send + 'static,
    W: FnOnce() -> io::Result<T> + Send + 'static,
{
    let ((result, done), runtime) = (oneshot::channel(), Handle::try_current().ok());
    let started = std::thread::Builder::new().name("transfer".to_owned()).spawn(move || {
        let _entered = runtime.as_ref().map(Handle::enter);
        let _caller_gone = result.send(work());
    });
    async move {
        started?;
        done.await.unwrap_or_else(|_| Err(io::Error::other("the transfer has failed unexpectedly")))
    }
}

/// Describes an error of a connection by its innermost cause, since the outer ones only say that there was an error.
pub(crate) fn interrupted(error: Box<dyn Error + Send + Sync>) -> io::Error {
    let mut cause: &(dyn Error + 'static) = &*error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    io::Error::new(ErrorKind::ConnectionAborted, format!("the transfer was interrupted: {cause}"))
}

impl From<Bytes> for TransferBody {
    fn from(bytes: Bytes) -> Self {
        Self::new(Full::new(bytes))
    }
}

impl From<Vec<u8>> for TransferBody {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl fmt::Debug for TransferBody {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TransferBody").finish_non_exhaustive()
    }
}

impl Body for TransferBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// What has not been read of a request. It is discarded in the background when this is dropped.
struct UnreadRest(TransferBody);

impl Drop for UnreadRest {
    fn drop(&mut self) {
        let mut rest = std::mem::take(&mut self.0);
        if let (false, Ok(runtime)) = (rest.is_end_stream(), Handle::try_current()) {
            runtime.spawn(async move {
                let discard = async { while let Some(Ok(_)) = rest.next_part().await {} };
                let _ = tokio::time::timeout(DISCARD_TIME, discard).await;
            });
        }
    }
}

struct PartWriter {
    part: Vec<u8>,
    parts: mpsc::Sender<Bytes>,
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.flush()?;
        }
        let length = bytes.len().min(PART_BYTES - self.part.len());
        self.part.reserve_exact(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.part.is_empty() {
            return Ok(());
        }
        let sent = self.parts.blocking_send(std::mem::take(&mut self.part).into());
        sent.map_err(|_| io::Error::new(ErrorKind::BrokenPipe, "the receiver has ended the transfer"))
    }
}

struct PartReader {
    part: Bytes,
    /// `Ok(None)` marks the end, so that a sender that is dropped is not taken for one.
    parts: mpsc::Receiver<io::Result<Option<Bytes>>>,
    has_ended: bool,
}

impl BufRead for PartReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.part.is_empty() && !self.has_ended {
            let cancelled = || io::Error::new(ErrorKind::ConnectionAborted, "the transfer was cancelled");
            let next = self.parts.blocking_recv().ok_or_else(cancelled)??;
            self.has_ended = next.is_none();
            self.part = next.unwrap_or_default();
        }
        Ok(&self.part[..])
    }

    fn consume(&mut self, length: usize) {
        self.part.advance(length);
    }
}

impl Read for PartReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(reader: &mut dyn BufRead) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    #[tokio::test]
    async fn bytes_pass_from_a_writer_to_a_reader_in_order() {
        let bytes: Vec<u8> = (0..10 * PART_BYTES + 7).map(|index| (index % 251) as u8).collect();
        let written = bytes.clone();
        let body = TransferBody::written_by(move |writer| writer.write_all(&written));
        assert!(body.started().await.unwrap().read_by(read_all).await.unwrap() == bytes);
    }

    #[tokio::test]
    async fn an_error_of_the_writer_reaches_the_reader_instead_of_an_end() {
        let failing = |length: usize| {
            TransferBody::written_by(move |writer| {
                writer.write_all(&vec![1; length])?;
                Err(io::Error::from(ErrorKind::NotFound))
            })
        };
        assert_eq!(failing(10).started().await.unwrap_err().kind(), ErrorKind::NotFound);
        let late = failing(2 * PART_BYTES).started().await.unwrap();
        assert_eq!(late.read_by(read_all).await.unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_reader_whose_future_is_dropped_gets_an_error() {
        let (result, read) = tokio::sync::oneshot::channel();
        let reading = TransferBody::from_stream(stream::pending()).read_by(move |reader| {
            let _ = result.send(read_all(reader));
            Ok(())
        });
        assert!(futures_util::FutureExt::now_or_never(reading).is_none());
        assert_eq!(read.await.unwrap().unwrap_err().kind(), ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn a_body_that_is_broken_off_or_too_large_is_an_error() {
        let ended = TransferBody::from_stream(stream::pending()).until(async { io::Error::other("gone") });
        assert_eq!(ended.into_bytes(10).await.unwrap_err().to_string(), "gone");
        assert_eq!(
            TransferBody::from(vec![0_u8; 11]).into_bytes(10).await.unwrap_err().kind(),
            ErrorKind::InvalidData
        );
    }
}
