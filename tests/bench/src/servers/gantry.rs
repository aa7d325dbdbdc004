//! Gantry's masters as servers of a benchmark: separate processes with default settings, and a client of
//! their REST API.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use harness::MasterAddresses;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, Response, header};
use hyper_util::rt::TokioIo;
use identity::tls::anonymous_client_config;
use identity::{ClientConfig, NodeStream, TrustedMasters};
use serde_json::Value;
use tokio::net::TcpStream;

use super::server_group::{Client, ServerKind};

/// A member that is fewer log entries behind than this counts as caught up, because writes continue
/// meanwhile.
const BEHIND_MAX: u64 = 64;

/// The addresses and data directories of the masters.
pub(crate) struct GantryServers {
    clusterctl: PathBuf,
    dir: PathBuf,
    at: Vec<MasterAddresses>,
}

impl GantryServers {
    pub(crate) fn new(programs: &Path, dir: &Path, count: usize) -> anyhow::Result<Self> {
        let at = (0..count).map(|_| MasterAddresses::free()).collect::<anyhow::Result<_>>()?;
        Ok(Self { clusterctl: programs.join("clusterctl"), dir: dir.to_owned(), at })
    }

    /// Returns the addresses for agents.
    pub(crate) fn rpc(&self) -> Vec<SocketAddr> {
        self.at.iter().map(|at| at.rpc).collect()
    }

    /// Returns the data directory of a master.
    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.dir.join(name(member))
    }

    /// Returns the DNS address of a master.
    pub(crate) fn dns(&self, member: usize) -> SocketAddr {
        self.at[member].dns
    }
}

impl ServerKind for GantryServers {
    const NAME: &'static str = "gantry";
    type WriteClient = RestConnection;

    fn command(&self, member: usize) -> Command {
        let mut command = Command::new(&self.clusterctl);
        harness::add_master_args(&mut command, &name(member), &self.data(member), &self.at[member]);
        if member == 0 {
            command.arg("--bootstrap");
        } else {
            command.args(["--join", &self.at[0].rpc.to_string()]);
        }
        command.env("GANTRY_LOG", "warn");
        command
    }

    fn address(&self, member: usize) -> SocketAddr {
        self.at[member].http
    }

    async fn leader(&self) -> Option<usize> {
        for at in &self.at {
            let Ok(response) = get(at.http, "/v2/leader").await else { continue };
            let leader = response["leader"].as_str().and_then(|leader| leader.parse::<SocketAddr>().ok());
            if let Some(leader) = leader {
                return self.at.iter().position(|at| at.http == leader);
            }
        }
        None
    }

    async fn is_healthy(&self) -> bool {
        let Some(leader) = self.leader().await else { return false };
        let Ok(response) = get(self.at[leader].http, "/v2/masters").await else { return false };
        let masters = response["masters"].as_array().map_or(&[][..], Vec::as_slice);
        let caught_up = masters.iter().filter(|master| is_caught_up(master)).count();
        masters.len() == self.at.len() && caught_up == masters.len()
    }
}

fn name(member: usize) -> String {
    format!("m{}", member + 1)
}

fn is_caught_up(master: &Value) -> bool {
    let is_near = master["leader"] == true
        || master["reachable"] == true && master["behind"].as_u64().is_some_and(|behind| behind < BEHIND_MAX);
    master["role"] == "voter" && is_near
}

/// Sends a GET request, which must succeed, and returns its JSON.
pub(crate) async fn get(address: SocketAddr, path: &str) -> anyhow::Result<Value> {
    let mut client = RestConnection::open(address).await?;
    Ok(serde_json::from_slice(&client.send_ok(Method::GET, path, String::new()).await?)?)
}

/// What a client needs in a cluster with TLS.
pub(crate) struct Login {
    config: Arc<ClientConfig>,
    /// The header `Authorization`.
    authorization: String,
}

impl Login {
    /// Trusts the masters whose certificates lead to this CA (DER), and sends this access token.
    pub(crate) fn new(root: Vec<u8>, token: &str) -> anyhow::Result<Self> {
        let config = anonymous_client_config(TrustedMasters::certified_by(root))?;
        Ok(Self { config: Arc::new(config), authorization: format!("Bearer {token}") })
    }
}

/// A persistent connection to a master's REST API.
pub(crate) struct RestConnection {
    sender: SendRequest<Full<Bytes>>,
    host: String,
    authorization: Option<String>,
}

impl RestConnection {
    pub(crate) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        Self::open_as(address, None).await
    }

    /// Connects to a master, with TLS if there is a login.
    pub(crate) async fn open_as(address: SocketAddr, login: Option<&Login>) -> anyhow::Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let stream = match login {
            Some(login) => NodeStream::connect(tcp, login.config.clone()).await?.0,
            None => NodeStream::plain(tcp),
        };
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let authorization = login.map(|login| login.authorization.clone());
        Ok(Self { sender, host: address.to_string(), authorization })
    }

    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<(hyper::StatusCode, Bytes)> {
        let response = self.respond(method, path, "*/*", body).await?;
        let status = response.status();
        let body = response.into_body().collect().await.context("the response ended early")?;
        Ok((status, body.to_bytes()))
    }

    /// Sends a request that must succeed, and returns the body of the response.
    pub(crate) async fn send_ok(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<Bytes> {
        let (status, answer) = self.send(method.clone(), path, body).await?;
        ensure!(status.is_success(), "{method} {path}: {status} {}", String::from_utf8_lossy(&answer));
        Ok(answer)
    }

    /// Opens an event stream.
    pub(crate) async fn events(mut self, path: &str) -> anyhow::Result<EventStream> {
        let response = self.respond(Method::GET, path, "text/event-stream", String::new()).await?;
        ensure!(response.status().is_success(), "GET {path}: {}", response.status());
        Ok(EventStream { body: response.into_body(), _connection: self })
    }

    async fn respond(
        &mut self,
        method: Method,
        path: &str,
        accept: &str,
        body: String,
    ) -> anyhow::Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.host)
            .header(header::ACCEPT, accept)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        self.sender.ready().await?;
        Ok(self.sender.send_request(request.body(Full::from(body))?).await?)
    }
}

/// An open event stream of a master.
pub(crate) struct EventStream {
    body: Incoming,
    _connection: RestConnection,
}

impl EventStream {
    /// Returns the next part, which may end within an event.
    pub(crate) async fn read(&mut self) -> anyhow::Result<Bytes> {
        let frame = self.body.frame().await.context("the master has closed an event stream")??;
        Ok(frame.into_data().unwrap_or_default())
    }
}

impl Client for RestConnection {
    async fn connect(address: SocketAddr, clients: usize, _share: usize) -> anyhow::Result<Vec<Self>> {
        let mut connected = Vec::with_capacity(clients);
        for _ in 0..clients {
            connected.push(Self::open(address).await?);
        }
        Ok(connected)
    }

    async fn write(&mut self, key: &str, document: String) -> anyhow::Result<bool> {
        let path = format!("/v2/apps{key}");
        let (status, _) = self.send(Method::PUT, &path, document).await?;
        Ok(status.is_success())
    }
}
