//! The client of the masters' REST API.
//!
//! A [`RestConnection`] sends each request exactly once, to one [`MasterAddress`]. Its [`RequestError`] says whether the request
//! can have arrived. [`blocking::send`] does the same without a runtime. [`MasterClient`] adds failover and retries, and repeats a
//! change only if it was certainly not made.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod errors;
mod failover;
mod transport;
mod upload;

pub use errors::{ClientError, ErrorResponse, deployment_ids};
pub use failover::{ClientNotice, MasterClient, RestSocket, app_path};
pub use hyper::{Method, StatusCode};
pub use transport::address::MasterAddress;
pub use transport::blocking;
pub use transport::connection::{BodyStream, RequestError, RestConnection, RestRequest};
pub use transport::problem::ConnectionProblem;

/// Reads an answer by way of a `Value`, so that each type needs one small deserializer, wherever its JSON comes from.
pub fn from_json<T: serde::de::DeserializeOwned>(
    json: &(impl AsRef<[u8]> + ?Sized),
) -> serde_json::Result<T> {
    T::deserialize(&serde_json::from_slice::<serde_json::Value>(json.as_ref())?)
}
