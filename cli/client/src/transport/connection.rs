//! A persistent connection to one master.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyDataStream, BodyExt};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use transfer::TransferBody;

use super::address::{MasterAddress, not_connected};
use super::problem::ConnectionProblem;

/// The media type of JSON.
pub(crate) const JSON: &str = "application/json";

/// The body of a response, in parts as they arrive.
pub type BodyStream = BodyDataStream<Incoming>;

/// A request that can be sent to any master.
#[derive(Clone, Debug)]
pub struct RestRequest<'a> {
    /// The method.
    pub method: Method,
    /// The path with the query.
    pub path: &'a str,
    /// The media type of the response.
    pub accept: &'a str,
    /// Further headers. They replace those that the client would send.
    pub headers: &'a [(&'static str, String)],
    /// Media type and bytes of the body.
    pub body: Option<(&'a str, Bytes)>,
}

impl<'a> RestRequest<'a> {
    /// Returns a GET request for this media type.
    pub fn get(path: &'a str, accept: &'a str) -> Self {
        Self { method: Method::GET, path, accept, headers: &[], body: None }
    }
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// There was no connection, so nothing was sent.
    #[error("cannot connect")]
    NotConnected(ConnectionProblem, #[source] io::Error),
    /// The server had closed the connection, so nothing was sent.
    #[error("the server has closed the connection")]
    Closed,
    /// The request is not valid HTTP, so nothing was sent.
    #[error("cannot send this request")]
    Invalid(#[from] hyper::http::Error),
    /// The connection failed later: the request may have been sent in part or in full.
    #[error("no complete response")]
    Broken(#[source] io::Error),
}

impl From<hyper::Error> for RequestError {
    fn from(error: hyper::Error) -> Self {
        let kind = if error.is_parse() { ErrorKind::InvalidData } else { ErrorKind::Other };
        Self::Broken(io::Error::new(kind, error))
    }
}

/// A persistent connection to the REST API of one master. It sends each request once, and as it is.
pub struct RestConnection {
    sender: SendRequest<TransferBody>,
    host: String,
    authorization: Option<String>,
}

impl RestConnection {
    /// Connects, for as long as the kernel tries.
    pub async fn open(address: impl Into<MasterAddress>) -> Result<Self, RequestError> {
        Self::open_within(&address.into(), None).await
    }

    pub(crate) async fn open_within(
        address: &MasterAddress,
        timeout: Option<Duration>,
    ) -> Result<Self, RequestError> {
        let timeout = if address.ssh.is_some() { Some(super::ssh::LOGIN_TIMEOUT) } else { timeout };
        let stream = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), address.connect(timeout)).await;
        let stream = stream.map_err(|elapsed| not_connected(elapsed.into()))??;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self { sender, host: address.host().to_owned(), authorization: address.authorization() })
    }

    /// Sends a request, and returns the response as soon as its head has arrived.
    pub async fn request(&mut self, request: &RestRequest<'_>) -> Result<Response<Incoming>, RequestError> {
        self.request_with(request, None).await
    }

    /// Like [`Self::request`]; `upload` takes the place of the request's body.
    pub(crate) async fn request_with(
        &mut self,
        request: &RestRequest<'_>,
        upload: Option<TransferBody>,
    ) -> Result<Response<Incoming>, RequestError> {
        let mut builder = Request::builder().method(request.method.clone()).uri(request.path);
        for (name, value) in request.headers {
            builder = builder.header(*name, value);
        }
        let usual = [
            (header::HOST, Some(self.host.as_str())),
            (header::ACCEPT, Some(request.accept)),
            (header::USER_AGENT, Some(api::OWN_CLIENT)),
            (header::AUTHORIZATION, self.authorization.as_deref()),
            (header::CONTENT_TYPE, request.body.as_ref().map(|(kind, _)| *kind)),
        ];
        for (name, value) in usual {
            if let Some(value) = value
                && !request.headers.iter().any(|(given, _)| name == *given)
            {
                builder = builder.header(name, value);
            }
        }
        let body = request.body.as_ref().map(|(_, bytes)| TransferBody::from(bytes.clone()));
        let request = builder.body(upload.or(body).unwrap_or_default())?;
        self.sender.ready().await.map_err(|_| RequestError::Closed)?;
        self.sender.try_send_request(request).await.map_err(|mut error| match error.take_message() {
            Some(_) => RequestError::Closed,
            None => error.into_error().into(),
        })
    }

    /// Waits until another request can be sent. Returns `false` if the connection is closed.
    pub async fn is_ready(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Passes on another client's request, with this connection's host name and token.
    pub async fn relay(
        &mut self,
        mut request: Request<Incoming>,
    ) -> Result<Response<Incoming>, RequestError> {
        for (name, value) in
            [(header::HOST, Some(&self.host)), (header::AUTHORIZATION, self.authorization.as_ref())]
        {
            if let Some(value) = value {
                request.headers_mut().insert(name, value.parse().map_err(hyper::http::Error::from)?);
            }
        }
        self.sender.ready().await.map_err(|_| RequestError::Closed)?;
        Ok(self.sender.send_request(request.map(TransferBody::new)).await?)
    }

    /// Sends a request with a JSON body, which may be empty. Returns the status and the whole body of the response.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), RequestError> {
        let request =
            RestRequest { method, body: Some((JSON, body.into())), ..RestRequest::get(path, "*/*") };
        let response = self.request(&request).await?;
        Ok((response.status(), response.into_body().collect().await?.to_bytes()))
    }

    /// Sends a request that must succeed, and returns the body of the response.
    pub async fn send_ok(&mut self, method: Method, path: &str, body: String) -> io::Result<Bytes> {
        let (status, answer) = self.send(method.clone(), path, body).await.map_err(io::Error::other)?;
        if !status.is_success() {
            return Err(io::Error::other(format!(
                "{method} {path}: {status} {}",
                String::from_utf8_lossy(&answer)
            )));
        }
        Ok(answer)
    }

    /// Sends a GET request that must succeed, and decodes its JSON.
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.send_ok(Method::GET, path, String::new()).await?)?)
    }
}
