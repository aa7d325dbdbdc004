//! A tunnel: a connection from an agent to the leader's port for agents, which carries one call and its answer at a time.
//!
//! The agent sends [`MAGIC`] and a [`TunnelHello`]. Then one side [`call`]s and the other one [`serve`]s, in HTTP/1.1: the call
//! is a header of the request, and an error is the JSON body of a response with status 500.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::ids::AgentId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::task::AbortOnDropHandle;

use crate::body::{TransferBody, interrupted};
use crate::error::{TransferError, TransferResult};
use crate::limits::SMALL_BODY_BYTES_MAX;

/// First bytes of a tunnel.
pub const MAGIC: [u8; 4] = *b"GNTB";
/// Header with the call: JSON in base64.
const CALL: &str = "x-gantry-call";

/// Says whose tunnel this is, and which side calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelHello {
    /// The agent. It has a session with the leader, with the same key.
    pub agent: AgentId,
    /// The number of the task stream with which the leader has asked for the tunnel; `None` if the agent calls.
    pub stream: Option<u64>,
}

impl TunnelHello {
    /// Begins a tunnel.
    pub async fn send(&self, connection: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let length = u16::try_from(json.len()).map_err(io::Error::other)?;
        connection.write_all(&[&MAGIC[..], &length.to_be_bytes()[..], &json[..]].concat()).await?;
        connection.flush().await
    }

    /// Reads what follows [`MAGIC`], and not a byte more.
    pub async fn receive(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut json = vec![0; usize::from(connection.read_u16().await?)];
        connection.read_exact(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    }
}

/// Sends a call and returns the body of its answer. The connection is closed when that is dropped, or when `end` resolves.
/// There is no timeout: `end` is the end of the agent's session, which has heartbeats.
pub async fn call<C: Serialize + Sync>(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    call: &C,
    body: TransferBody,
    end: impl Future<Output = ()> + Send + 'static,
) -> TransferResult {
    let call = serde_json::to_vec(call).map_err(io::Error::from)?;
    Tunnel::open(connection, end).await?.send(call, body, Box::new(drop)).await
}

/// The caller's end of a tunnel, which is closed when this is dropped.
#[derive(Debug)]
pub struct Tunnel {
    sender: hyper::client::conn::http1::SendRequest<TransferBody>,
    has_ended: Arc<AtomicBool>,
    _driver: AbortOnDropHandle<()>,
}

impl Tunnel {
    /// Takes a connection, which is also closed when `end` resolves.
    pub async fn open(
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Self> {
        Self::open_boxed(Box::new(connection), Box::pin(end)).await
    }

    fn open_boxed(
        connection: Box<dyn Connection>,
        end: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, io::Result<Self>> {
        Box::pin(async move {
            let (sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(connection)).await.map_err(broken)?;
            let has_ended = Arc::new(AtomicBool::new(false));
            let ends = has_ended.clone();
            let driver = tokio::spawn(async move {
                let end = async {
                    end.await;
                    ends.store(true, Ordering::SeqCst);
                };
                tokio::select! {
                    biased;
                    _ = connection => {}
                    () = end => {}
                }
            });
            Ok(Self { sender, has_ended, _driver: AbortOnDropHandle::new(driver) })
        })
    }

    /// Whether it can take a call now.
    pub fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    /// Sends the JSON of a call, as [`call`] does. `keep` gets the tunnel once the answer has been read to its end, unless the call
    /// had a body: the other side may not have read all of that.
    pub async fn send(
        mut self,
        call: Vec<u8>,
        body: TransferBody,
        keep: Box<dyn FnOnce(Self) + Send>,
    ) -> TransferResult {
        let is_reusable = body.is_end_stream();
        let request =
            Request::post("/").header(CALL, STANDARD.encode(call)).body(body).map_err(io::Error::other)?;
        let response = self.sender.send_request(request).await.map_err(broken)?;
        let is_success = response.status().is_success();
        // A body whose connection is dropped may look complete.
        let cut_off = stream::once(async move {
            let has_ended = self.has_ended.load(Ordering::SeqCst);
            if is_reusable {
                keep(self);
            }
            has_ended.then(|| Err(interrupted("the agent's session has ended".into())))
        });
        let parts = TransferBody::new(response.into_body()).into_stream();
        let body = TransferBody::from_stream(parts.chain(cut_off.filter_map(std::future::ready)));
        if is_success { Ok(body) } else { Err(body.into_json::<TransferError>(SMALL_BODY_BYTES_MAX).await?) }
    }
}

/// Connections and answers are boxed, so that HTTP is compiled once.
trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}
type Answerer = dyn Fn(&[u8], TransferBody) -> Option<BoxFuture<'static, TransferResult>> + Send;

fn broken(error: hyper::Error) -> io::Error {
    interrupted(error.into())
}

/// Answers the call on a connection. The future of `answer` is dropped if the caller disconnects.
pub async fn serve<C, F>(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: impl FnOnce(C, TransferBody) -> F + Send + 'static,
) -> io::Result<()>
where
    C: DeserializeOwned + 'static,
    F: Future<Output = TransferResult> + Send + 'static,
{
    let answer = Mutex::new(Some(answer));
    serve_each(connection, move |call, body| Some(answer.lock().take()?(call, body))).await
}

/// Like [`serve`], for one call after another. `answer` returns `None` for one that it cannot take.
pub async fn serve_each<C, F>(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: impl Fn(C, TransferBody) -> Option<F> + Send + 'static,
) -> io::Result<()>
where
    C: DeserializeOwned + 'static,
    F: Future<Output = TransferResult> + Send + 'static,
{
    let answer = move |json: &[u8], body| Some(answer(serde_json::from_slice(json).ok()?, body)?.boxed());
    serve_boxed(Box::new(connection), Box::new(answer)).await.map_err(broken)
}

fn serve_boxed(
    connection: Box<dyn Connection>,
    answer: Box<Answerer>,
) -> BoxFuture<'static, hyper::Result<()>> {
    let service = service_fn(move |request: Request<Incoming>| {
        let call = request.headers().get(CALL).and_then(|call| STANDARD.decode(call.as_bytes()).ok());
        let body = TransferBody::of_request(request.into_body());
        respond(call.and_then(|json| answer(&json, body)))
    });
    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(connection), service).boxed()
}

/// `None` stands for a call that is not known.
async fn respond<F>(answering: Option<F>) -> Result<Response<TransferBody>, Infallible>
where
    F: Future<Output = TransferResult>,
{
    let unknown = "the leader and the agent are of different releases, and one cannot do this: upgrade it";
    let answer = match answering {
        Some(answering) => answering.await,
        None => Err(TransferError::Conflict(unknown.to_owned())),
    };
    Ok(answer.map(Response::new).unwrap_or_else(|error| {
        let mut response = Response::new(TransferBody::json(&error));
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    }))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use bytes::Bytes;
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    fn served_by<F>(answer: impl FnOnce(String, TransferBody) -> F + Send + 'static) -> DuplexStream
    where
        F: Future<Output = TransferResult> + Send + 'static,
    {
        let (caller, server) = duplex(4096);
        tokio::spawn(serve(server, answer));
        caller
    }

    #[tokio::test]
    async fn a_hello_is_read_without_the_bytes_after_it() {
        let (hello, mut sent) = (TunnelHello { agent: AgentId::new("a"), stream: Some(3) }, Vec::new());
        hello.send(&mut sent).await.unwrap();
        sent.extend_from_slice(b"POST");
        let mut rest = sent.strip_prefix(&MAGIC).unwrap();
        assert_eq!(TunnelHello::receive(&mut rest).await.unwrap(), hello);
        assert_eq!(rest, b"POST");
    }

    #[tokio::test]
    async fn a_call_and_its_body_reach_the_other_side_and_the_answer_returns() {
        let connection = served_by(|call, body| async move {
            Ok(TransferBody::json(&(call, body.into_bytes(1 << 20).await?.len())))
        });
        let answer = call(connection, &"größe", vec![7_u8; 100_000].into(), pending()).await.unwrap();
        assert_eq!(answer.into_json::<(String, usize)>(100).await.unwrap(), ("größe".to_owned(), 100_000));
    }

    #[tokio::test]
    async fn a_refusal_arrives_while_the_body_is_still_sent() {
        let full = TransferError::NoSpace("the disk is full".to_owned());
        let refusal = full.clone();
        let connection = served_by(|_, _| async move { Err(refusal) });
        let endless = TransferBody::written_by(|writer| io::copy(&mut io::repeat(1), writer).map(drop));
        assert_eq!(call(connection, &"write", endless, pending()).await.unwrap_err(), full);
    }

    #[tokio::test]
    async fn an_unknown_call_is_a_conflict() {
        let connection = served_by(|_, body| async move { Ok(body) });
        let refused = call(connection, &5, TransferBody::default(), pending()).await;
        assert!(matches!(refused, Err(TransferError::Conflict(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn an_answer_is_broken_off_when_the_session_ends() {
        let connection = served_by(|_, _| async {
            let first = stream::iter([Ok(Bytes::from_static(b"begun"))]);
            Ok(TransferBody::from_stream(first.chain(stream::pending())))
        });
        let (session, ended) = tokio::sync::oneshot::channel::<()>();
        let end = async move { drop(ended.await) };
        let mut answer = call(connection, &"read", TransferBody::default(), end).await.unwrap();
        assert_eq!(answer.next_part().await.unwrap().unwrap(), "begun");
        drop(session);
        assert_eq!(answer.into_bytes(100).await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn a_tunnel_is_kept_only_after_the_whole_answer_to_a_call_without_a_body() {
        for (last_body, is_read) in [(vec![1].into(), true), (TransferBody::default(), false)] {
            let (near, far) = tokio::io::duplex(1024);
            let serving =
                tokio::spawn(serve_each(far, |call: u8, _| Some(async move { Ok(vec![call].into()) })));
            let mut kept = Some(Tunnel::open(near, std::future::pending()).await.unwrap());
            for (call, body) in (1..).zip([TransferBody::default(), TransferBody::default(), last_body]) {
                let (mut tunnel, (keep, returned)) = (kept.unwrap(), tokio::sync::oneshot::channel());
                tunnel.sender.ready().await.unwrap();
                let answer =
                    tunnel.send(vec![b'0' + call], body, Box::new(|it| drop(keep.send(it)))).await.unwrap();
                match is_read || call < 3 {
                    true => assert_eq!(answer.into_bytes(1).await.unwrap(), [call]),
                    false => drop(answer),
                }
                kept = returned.await.ok();
            }
            assert!(kept.is_none());
            let _closed = serving.await.unwrap();
        }
    }
}
