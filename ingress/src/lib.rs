//! The load balancer: a process that serves a [`routes::RoutingTable`], and the client by which an agent controls it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `process`, `control`, `handover` | Start and end, the control socket, and replacing a running process |
//! | `yielding` | Whether visitors are better off at another ingress |
//! | `listeners`, `inbound`, `peer`, `escaping` | Listening sockets, and the connections of HTTP clients |
//! | `proxy`, `headers`, `exchange` | One request: routing and retries, what is rewritten, and its accounting |
//! | `request_log` | The records of requests, on their way to the agent |
//! | `rules`, `pages` | The rules of a route, and the responses of the ingress itself |
//! | `forwarding`, `datagrams`, `shared_port` | TCP and UDP ports |
//! | `routing`, `balancer`, `backend` | The table in effect, the choice of a backend, and connections to it |
//!
//! Each worker thread has a runtime and backend connections of its own, so a request never changes threads. The table is
//! immutable and swapped as a whole. A request holds only its route's settings and its backend, so a backend is drained
//! exactly when the last reference to it is gone.

mod backend;
mod balancer;
mod clock;
mod control;
mod datagrams;
mod escaping;
mod exchange;
mod forwarding;
mod front;
mod handover;
mod headers;
mod inbound;
pub mod limits;
mod listeners;
mod metrics;
mod options;
mod pages;
mod peer;
mod process;
mod proxy;
mod proxy_protocol;
mod request_log;
mod routing;
mod rules;
mod shared_port;
#[cfg(test)]
mod tests;
mod yielding;

pub use backend::tls::AcceptAnyCertificate;
pub use control::{IngressClient, IngressStatus};
pub use options::IngressOptions;
pub use process::{run, serve};
pub use request_log::take_spools;
