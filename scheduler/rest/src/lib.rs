//! The REST API: Marathon's JSON and status codes (marathon.md sections 0, 1 and 3), Metronome's for jobs, and
//! Gantry's own routes, such as `/v2/agents`, `/v1/logs` and `/v1/status`. It reads the published state and turns
//! requests into commands; it makes no decisions about the cluster.
//!
//! `transport` accepts connections. `routes` has the table of all operations, and `pipeline` takes each request through the same
//! steps, as its entry there says: guard, authorization, the choice of the master that answers, admission, and the handler. A
//! handler responds with a type from `json` or with an `ApiError`. Changes of apps go through `handlers::changes::deploy`.
//!
//! A response has `Retry-After` exactly when nothing was changed and the same request may be sent again.
//!
//! Not supported: plugins. What exists in Marathon only is answered with 404, which its clients read as
//! "not supported"; a 500 would tell them that the master is dead.

mod access;
mod admission;
mod context;
mod handlers;
pub(crate) mod json;
mod leader;
pub mod limits;
mod mesos_dns;
mod openapi;
mod pages;
mod pipeline;
mod requests;
mod responses;
mod routes;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use master::context::MasterContext;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

use crate::transport::server;

pub use api::EVENT_TYPES;
pub use mesos_dns::serve as serve_mesos_dns;
pub use responses::query::LabelSelector;
pub use routes::refusal;
pub use transport::request_handler::RequestHandler;

/// Returns the routes without a server, for tests and for embedding. Event streams end when their connection
/// does.
pub fn router(cluster: Arc<MasterContext>) -> RequestHandler {
    pipeline::router(context::ApiContext::new(cluster, CancellationToken::new()))
}

/// Serves the API on `listener`, and on `socket` for this machine, until `shutdown`. Then open streams end at
/// once, and requests in progress get a few seconds.
pub async fn serve(
    listener: TcpListener,
    socket: Option<UnixListener>,
    cluster: Arc<MasterContext>,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let routes = pipeline::router(context::ApiContext::new(cluster.clone(), shutdown.clone()));
    let local = async {
        if let Some(socket) = socket {
            server::serve_local(socket, routes.clone(), shutdown.clone()).await;
        }
    };
    let serving =
        server::serve(listener, routes.clone(), cluster, server::CONNECTION_LIMITS, shutdown.clone());
    tokio::join!(serving, local).0
}
