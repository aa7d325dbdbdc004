//! Single requests for code without an async runtime.

use std::time::Duration;

use http_body_util::BodyExt;
use hyper::Response;

use super::address::{MasterAddress, not_connected};
use super::connection::{RequestError, RestConnection, RestRequest};

/// Maximum size of a response body.
const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Sends a request once, on a connection of its own. `timeout` applies to connecting, to the head of the response, and to each
/// part of its body.
pub fn send(
    address: &MasterAddress,
    request: &RestRequest<'_>,
    timeout: Duration,
) -> Result<Response<Vec<u8>>, RequestError> {
    let exchange = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(not_connected)?.block_on(exchange(address, request, timeout))
    };
    // A thread that drives a runtime cannot start another one.
    match tokio::runtime::Handle::try_current() {
        Ok(_) => std::thread::scope(|scope| scope.spawn(exchange).join().expect("a request does not panic")),
        Err(_) => exchange(),
    }
}

async fn exchange(
    address: &MasterAddress,
    request: &RestRequest<'_>,
    timeout: Duration,
) -> Result<Response<Vec<u8>>, RequestError> {
    let late = |elapsed: tokio::time::error::Elapsed| RequestError::Broken(elapsed.into());
    let mut connection = RestConnection::open_within(address, Some(timeout)).await?;
    let response = tokio::time::timeout(timeout, connection.request(request)).await.map_err(late)??;
    let ((head, mut parts), mut body) = (response.into_parts(), Vec::new());
    while let Some(part) = tokio::time::timeout(timeout, parts.frame()).await.map_err(late)? {
        body.extend_from_slice(&part?.into_data().unwrap_or_default());
        if body.len() > BODY_BYTES_MAX {
            return Err(RequestError::Broken(std::io::ErrorKind::FileTooLarge.into()));
        }
    }
    Ok(Response::from_parts(head, body))
}
