//! A tunnel: a connection from an agent to the leader's port for agents, which carries one call and its answer.
//!
//! The agent sends [`MAGIC`] and a [`TunnelHello`]. Then one side [`call`]s and the other one [`serve`]s, in HTTP/1.1: the call
//! is a header of the request, and an error is the JSON body of a response with status 500.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use base::ids::AgentId;
use base::limits::SMALL_BODY_BYTES_MAX;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::task::AbortOnDropHandle;

use crate::body::{TransferBody, interrupted};
use crate::error::{TransferError, TransferResult};

/// First bytes of a tunnel.
pub const MAGIC: [u8; 4] = *b"GNTB";
/// The version of the agent protocol that added tunnels.
pub const PROTOCOL_MIN: u16 = 9;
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
    let broken = |error: hyper::Error| interrupted(error.into());
    let call = STANDARD.encode(serde_json::to_vec(call).map_err(io::Error::from)?);
    let request = Request::post("/").header(CALL, call).body(body).map_err(io::Error::other)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(connection)).await.map_err(broken)?;
    let has_ended = Arc::new(AtomicBool::new(false));
    let ends = has_ended.clone();
    let driver = AbortOnDropHandle::new(tokio::spawn(async move {
        let end = async {
            end.await;
            ends.store(true, Ordering::SeqCst);
        };
        tokio::select! {
            biased;
            _ = connection => {}
            () = end => {}
        }
    }));
    let response = sender.send_request(request).await.map_err(broken)?;
    let is_success = response.status().is_success();
    // A body whose connection is dropped may look complete.
    let cut_off = stream::once(async move {
        drop(driver);
        has_ended.load(Ordering::SeqCst).then(|| Err(interrupted("the agent's session has ended".into())))
    });
    let parts = TransferBody::new(response.into_body()).into_stream();
    let body = TransferBody::from_stream(parts.chain(cut_off.filter_map(std::future::ready)));
    if is_success { Ok(body) } else { Err(body.into_json::<TransferError>(SMALL_BODY_BYTES_MAX).await?) }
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
    let service = service_fn(move |request: Request<Incoming>| {
        let call = request.headers().get(CALL).and_then(|call| STANDARD.decode(call.as_bytes()).ok());
        let call = call.and_then(|json| serde_json::from_slice::<C>(&json).ok());
        let answer = answer.lock().ok().and_then(|mut answer| answer.take());
        let body = TransferBody::of_request(request.into_body());
        respond(answer.zip(call).map(|(answer, call)| answer(call, body)))
    });
    let served =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(connection), service);
    served.await.map_err(|error| interrupted(error.into()))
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
}
