//! Uploads and downloads of any size. They have no timeout, and fail when their master no longer answers pings.

use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::TryStreamExt;
use hyper::body::{Body, Incoming};
use hyper::{Method, Response};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use transfer::TransferBody;

use super::{ClientRequest, ExpectedResponse, MasterClient};
use crate::errors::ClientError;
use crate::transport::address::MasterAddress;
use crate::transport::connection::{RestConnection, RestRequest};

/// Pause between two pings during a transfer, and the time for an answer.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Pings in a row without an answer after which a master counts as gone.
const SILENT_PINGS_MAX: usize = 3;
/// Largest JSON response to a transfer.
const ANSWER_BYTES_MAX: usize = 256 << 20;

impl MasterClient {
    /// Sends a GET request whose response may be large, or take long to begin.
    pub async fn download(&self, path: &str) -> Result<TransferBody, ClientError> {
        self.transfer(Method::GET, path, TransferBody::default).await
    }

    /// Sends a request with a streamed body, and returns that of the response. `body` is called for each attempt. If a body
    /// fails, its error is the result.
    pub async fn transfer(
        &self,
        method: Method,
        path: &str,
        body: impl Fn() -> TransferBody,
    ) -> Result<TransferBody, ClientError> {
        let failure = Arc::new(OnceLock::<String>::new());
        // Changes when an attempt is over. Its connection would otherwise go on sending what a master has refused.
        let attempt = watch::Sender::new(());
        let upload = || {
            attempt.send_replace(());
            let (body, failure) = (body(), failure.clone());
            if body.is_end_stream() {
                return body;
            }
            let parts = body.into_stream().inspect_err(move |error| drop(failure.set(error.to_string())));
            let mut attempt = attempt.subscribe();
            TransferBody::from_stream(parts).until(async move {
                if attempt.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                io::Error::other("the request was given up")
            })
        };
        let headers = [("content-type", "application/octet-stream".to_owned())];
        let http = RestRequest { method, headers: &headers, ..RestRequest::get(path, "*/*") };
        let request = ClientRequest { http, kind: ExpectedResponse::Transfer, upload: Some(&upload) };
        let read = async |answer: Response<Incoming>| Ok(TransferBody::new(answer.into_body()));
        match self.send(&request, read).await {
            Ok(answer) => Ok(answer.until(gone(self.address()))),
            Err(error) => {
                attempt.send_replace(());
                Err(failure.get().cloned().map_or(error, ClientError::Unsent))
            }
        }
    }

    /// Like [`Self::transfer`], and decodes the JSON response. An empty response is `null`.
    pub async fn transfer_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: impl Fn() -> TransferBody,
    ) -> Result<T, ClientError> {
        let answer = self.transfer(method, path, body).await?.into_bytes(ANSWER_BYTES_MAX).await;
        self.decode(&answer.map_err(|error| ClientError::OutcomeUnknown(error.to_string()))?)
    }
}

/// Resolves when a master has stopped to answer. A connection does not show that its other side hangs or is switched off.
pub(super) async fn gone(master: MasterAddress) -> io::Error {
    let mut silent = 0;
    while silent < SILENT_PINGS_MAX {
        sleep(PING_INTERVAL).await;
        let ping = async {
            let (mut connection, target) =
                (RestConnection::open_within(&master, None).await?, master.target("/ping"));
            connection.request(&RestRequest::get(&target, "*/*")).await
        };
        silent = if matches!(timeout(PING_INTERVAL, ping).await, Ok(Ok(_))) { 0 } else { silent + 1 };
    }
    let text = format!("the transfer was interrupted: the master at {} does not answer", master.name);
    io::Error::new(ErrorKind::ConnectionAborted, text)
}
