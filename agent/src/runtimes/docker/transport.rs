//! The connection to the Docker Engine: pooled, over its Unix socket, with the API version in every request.
//!
//! `bollard` 0.21.1 opens a socket for each request and omits the version from its paths (its issue #736), so
//! that an Engine newer than its models could send answers that it cannot parse. This module fixes both. The
//! next release sends the version itself; the request modifier has to be removed then.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::hex;
use bollard::errors::Error;
use bollard::models::{ContainerInspectResponse, ContainerSummary, ContainerWaitResponse};
use bollard::{API_DEFAULT_VERSION, BollardRequest, Docker};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::http::request;
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyperlocal::UnixConnector;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use system::streams::BoxedStream;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use transfer::TransferBody;

use super::{client_config, credentials, engine, errors};
use crate::task::RuntimeError;

/// The default path of the Engine's socket.
const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// The newest API version that is used (Engine 25).
const API_VERSION_MAX: (u16, u16) = (1, 44);
/// The oldest API version with everything that is needed (`wait` with a condition, which answers at once).
const API_VERSION_MIN: (u16, u16) = (1, 30);
/// Timeout from a request to the head of its response. Creating and starting hundreds of containers at once
/// takes long.
const TIMEOUT_SECONDS: u64 = 120;
/// Maximum number of idle connections that are kept for the next burst of requests, and how long they are
/// kept.
const IDLE_MAX: usize = 64;
const IDLE: Duration = Duration::from_secs(30);
/// Exit codes that containers have after an Engine that is stopped has ended them with SIGTERM, SIGKILL, or one of the other usual
/// stop signals of images, SIGINT and SIGQUIT. With any other code a container may have failed by itself.
pub(super) const STOPPED_CODES: [i64; 5] = [0, 130, 131, 137, 143];
/// Pause between two attempts to reach an Engine that does not listen.
const PING_PAUSE: Duration = Duration::from_millis(100);

/// Finds the socket as Docker's client does, unless one is given.
pub(super) async fn find_socket(given: Option<PathBuf>) -> Result<PathBuf, RuntimeError> {
    let [host, context] = ["DOCKER_HOST", "DOCKER_CONTEXT"].map(|name| std::env::var(name).ok());
    let of_context = match credentials::config_dir() {
        Some(dir) if given.is_none() => client_config::context_socket(&dir, context.as_deref()).await,
        _ => None,
    };
    socket_path(given, host.as_deref(), of_context)
}

/// The socket to use: the given one, else that of `DOCKER_HOST`, else that of the client's context, else the default.
fn socket_path(
    given: Option<PathBuf>,
    docker_host: Option<&str>,
    of_context: Option<PathBuf>,
) -> Result<PathBuf, RuntimeError> {
    match (given, docker_host.filter(|host| !host.is_empty())) {
        (Some(path), _) => Ok(path),
        (None, None) => Ok(of_context.unwrap_or_else(|| DEFAULT_SOCKET.into())),
        (None, Some(host)) => host.strip_prefix("unix://").map(PathBuf::from).ok_or_else(|| {
            RuntimeError::Unsupported(format!(
                "DOCKER_HOST={host}: only unix:// is supported, tasks run on this machine"
            ))
        }),
    }
}

/// Connects, asks for the Engine's API version, and selects the version for all further requests.
pub(super) async fn connect(socket: &Path) -> Result<(Docker, ExecTransport), RuntimeError> {
    let version = ApiVersion { socket: socket.to_owned(), prefix: Arc::default() };
    version.negotiate().await?;
    let exec = ExecTransport { version: version.clone() };
    let api = open(socket)
        .map_err(errors::runtime_error)?
        .with_request_modifier(move |request| modify(request, &version.prefix()));
    Ok((api, exec))
}

/// The API version in the paths of all requests to the Engine at one socket. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct ApiVersion {
    pub(super) socket: PathBuf,
    /// The beginning of each path, such as `/v1.44`.
    prefix: Arc<Mutex<String>>,
}

impl ApiVersion {
    /// Asks for the Engine's newest version, and selects the one for all further requests.
    pub(super) async fn negotiate(&self) -> Result<(), RuntimeError> {
        let unversioned = open(&self.socket).map_err(errors::runtime_error)?;
        let answer = unversioned.version().await;
        let answer = answer.map_err(|error| errors::unreachable(&self.socket, error))?;
        let (major, minor) = negotiate_version(answer.api_version.as_deref().unwrap_or_default())?;
        *self.prefix.lock() = format!("/v{major}.{minor}");
        Ok(())
    }

    pub(super) fn prefix(&self) -> String {
        self.prefix.lock().clone()
    }

    /// Opens a connection, which lasts as long as the returned value.
    async fn open_connection(&self) -> Result<SendRequest<TransferBody>, Error> {
        let stream: BoxedStream = Box::new(UnixStream::connect(&self.socket).await?);
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        system::tasks::spawn(connection.with_upgrades());
        Ok(sender)
    }

    /// Sends or requests a tar archive. `bollard` would give up on an upload after [`TIMEOUT_SECONDS`].
    pub(super) async fn stream_archive(
        &self,
        method: hyper::Method,
        path: &str,
        body: TransferBody,
    ) -> Result<Response<Incoming>, Error> {
        let mut sender = self.open_connection().await?;
        let request = Request::builder().method(method).uri(format!("{}{path}", self.prefix()));
        let request =
            request.header(header::HOST, "docker").header(header::CONTENT_TYPE, "application/x-tar");
        let request = request.body(body)?;
        let response = sender.send_request(request).await?;
        if response.status().is_success() { Ok(response) } else { Err(refusal(response).await?) }
    }

    /// Sends a document, and ignores the body of a successful answer.
    pub(super) async fn post_json(&self, path: &str, document: &impl serde::Serialize) -> Result<(), Error> {
        let mut sender = self.open_connection().await?;
        let request = Request::post(format!("{}{path}", self.prefix()));
        let request = request.header(header::HOST, "docker").header(header::CONTENT_TYPE, "application/json");
        let request = request.body(TransferBody::from(Bytes::from(serde_json::to_vec(document)?)))?;
        let response = sender.send_request(request).await?;
        if response.status().is_success() { Ok(()) } else { Err(refusal(response).await?) }
    }

    /// Reads a resource as plain JSON, for answers that do not fit the models of `bollard`.
    pub(super) async fn get_json(&self, path: &str) -> Result<serde_json::Value, Error> {
        self.get_newest_json(&format!("{}{path}", self.prefix())).await
    }

    /// Like [`Self::get_json`], in the Engine's newest API version unless the path names another one.
    pub(super) async fn get_newest_json(&self, path: &str) -> Result<serde_json::Value, Error> {
        let mut connection = self.open_connection().await?;
        let response = ask(&mut connection, Request::get(path)).await?;
        if response.status() != StatusCode::OK {
            return Err(refusal(response).await?);
        }
        Ok(serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?)
    }

    /// Reads a resource as one of the types in [`super::answers`].
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        Ok(serde_json::from_value(self.get_json(path).await?)?)
    }

    /// Inspects a container. `bollard` would fail on the states that only Podman has.
    pub(super) async fn inspect(&self, container: &str) -> Result<ContainerInspectResponse, Error> {
        let mut answer = self.get_json(&format!("/containers/{container}/json")).await?;
        engine::translate_states(&mut answer);
        Ok(serde_json::from_value(answer)?)
    }

    /// Lists the containers with a label (`key=value`) in any state, also in those of Podman.
    pub(super) async fn list(&self, label: &str) -> Result<Vec<ContainerSummary>, Error> {
        self.list_matching(serde_json::json!({"label": [label]})).await
    }

    pub(super) async fn list_matching(
        &self,
        filters: serde_json::Value,
    ) -> Result<Vec<ContainerSummary>, Error> {
        let filters = filters.to_string();
        let filters = utf8_percent_encode(&filters, NON_ALPHANUMERIC);
        let path = format!("/containers/json?all=true&filters={filters}");
        let mut answer = self.get_json(&path).await?;
        answer.as_array_mut().into_iter().flatten().for_each(engine::translate_states);
        Ok(serde_json::from_value(answer)?)
    }

    /// The names of the CDI devices that the Engine has found. Only API versions after [`API_VERSION_MAX`] have them, so the
    /// request names none.
    pub(super) async fn cdi_devices(&self) -> Result<Vec<String>, Error> {
        let info = self.get_newest_json("/info").await?;
        let devices = info["DiscoveredDevices"].as_array().into_iter().flatten();
        Ok(devices.filter_map(|device| device["ID"].as_str()).map(str::to_owned).collect())
    }

    /// Waits until an Engine answers on a new connection. Fails if none listens.
    async fn ping(&self) -> Result<(), Error> {
        ask(&mut self.open_connection().await?, Request::get("/_ping")).await.map(drop)
    }

    /// Waits until a container is not running, and finds out whether the Engine is being stopped. Such an Engine closes its
    /// listener, then ends its containers, and still answers on open connections. When it ends, all of them are closed.
    pub(super) async fn wait_for_end(&self, container: &str) -> Result<ContainerEnd, Error> {
        let mut connection = self.open_connection().await?;
        let path = format!("{}/containers/{container}/wait?condition=not-running", self.prefix());
        let response = ask(&mut connection, Request::post(path)).await?;
        if response.status() != StatusCode::OK {
            return Err(refusal(response).await?);
        }
        let closes_anyway = response.headers().get(header::CONNECTION).is_some_and(|value| value == "close");
        let body = response.into_body().collect().await?.to_bytes();
        let code = serde_json::from_slice::<ContainerWaitResponse>(&body)?.status_code;
        if !STOPPED_CODES.contains(&code) {
            return Ok(ContainerEnd { code, engine_stopped: false });
        }
        if closes_anyway {
            return Ok(ContainerEnd { code, engine_stopped: self.ping().await.is_err() });
        }
        while self.ping().await.is_err() && !connection.is_closed() {
            sleep(PING_PAUSE).await;
        }
        // If systemd listens for the Engine, the next one may have answered.
        Ok(ContainerEnd { code, engine_stopped: connection.is_closed() })
    }
}

/// The end of a container, as the Engine tells it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ContainerEnd {
    /// The exit code.
    pub(super) code: i64,
    /// See [`Exit::engine_stopped`](crate::task::Exit::engine_stopped).
    pub(super) engine_stopped: bool,
}

/// Sends a request without a body, and waits for the head of the response.
async fn ask(
    connection: &mut SendRequest<TransferBody>,
    request: request::Builder,
) -> Result<Response<Incoming>, Error> {
    let request = request.header(header::HOST, "docker").body(TransferBody::from(Bytes::new()))?;
    let response = timeout(Duration::from_secs(TIMEOUT_SECONDS), connection.send_request(request)).await;
    Ok(response.map_err(|_| Error::RequestTimeoutError)??)
}

/// Returns the error that the Engine has answered with.
async fn refusal(response: Response<Incoming>) -> Result<Error, Error> {
    let status_code = response.status().as_u16();
    let body = response.into_body().collect().await?.to_bytes();
    let error: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = error["message"].as_str().unwrap_or_default().to_owned();
    Ok(Error::DockerResponseServerError { status_code, message })
}

/// Starts commands in containers, each on a connection of its own. `bollard` takes output of a terminal that
/// begins with a byte below 3 for a frame, and then waits for the rest of it.
#[derive(Clone, Debug)]
pub(super) struct ExecTransport {
    pub(super) version: ApiVersion,
}

impl ExecTransport {
    /// Starts a command; the connection then carries its input and output.
    pub(super) async fn start_exec(&self, exec: &str, tty: bool) -> Result<TokioIo<Upgraded>, Error> {
        let body = serde_json::json!({"Detach": false, "Tty": tty}).to_string();
        self.upgrade(&format!("/exec/{exec}/start"), body).await
    }

    /// Attaches to the program of a container.
    pub(super) async fn attach(&self, container: &str, has_input: bool) -> Result<TokioIo<Upgraded>, Error> {
        let path = format!("/containers/{container}/attach?stream=1&stdout=1&stderr=1&stdin={has_input}");
        self.upgrade(&path, String::new()).await
    }

    async fn upgrade(&self, path: &str, body: String) -> Result<TokioIo<Upgraded>, Error> {
        let mut sender = self.version.open_connection().await?;
        let request = Request::post(format!("{}{path}", self.version.prefix()))
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "tcp")
            .body(TransferBody::from(Bytes::from(body)))?;
        let response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(TokioIo::new(hyper::upgrade::on(response).await?));
        }
        Err(refusal(response).await?)
    }
}

/// The lower one of the Engine's newest API version and [`API_VERSION_MAX`].
fn negotiate_version(engine: &str) -> Result<(u16, u16), RuntimeError> {
    let parsed =
        engine.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    match parsed {
        Some(version) if version >= API_VERSION_MIN => Ok(version.min(API_VERSION_MAX)),
        _ => Err(RuntimeError::Unavailable(format!(
            "Docker has API version {engine:?}, but at least {}.{} is needed",
            API_VERSION_MIN.0, API_VERSION_MIN.1
        ))),
    }
}

fn open(socket: &Path) -> Result<Docker, Error> {
    let client = Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_idle_timeout(IDLE)
        .pool_timer(TokioTimer::new())
        .build(UnixConnector);
    // The connector reads the path of the socket from the host part of the URL.
    let host = hex::encode(socket.as_os_str().as_bytes());
    Docker::connect_with_custom_transport(
        move |request: BollardRequest| {
            let response = client.request(request);
            Box::pin(async move { response.await.map_err(Error::from) })
        },
        Some(format!("unix://{host}")),
        TIMEOUT_SECONDS,
        API_DEFAULT_VERSION,
    )
}

fn modify(mut request: BollardRequest, prefix: &str) -> BollardRequest {
    if let Some(uri) = with_prefix(request.uri(), prefix) {
        *request.uri_mut() = uri;
    }
    // bollard encodes credentials in standard base64, but the Engine only accepts the URL-safe alphabet.
    if let Some(value) = request.headers_mut().get_mut("x-registry-auth")
        && let Some(safe) = url_safe(value)
    {
        *value = safe;
    }
    request
}

fn with_prefix(uri: &Uri, prefix: &str) -> Option<Uri> {
    let path = uri.path_and_query()?.as_str();
    Uri::builder()
        .scheme(uri.scheme()?.clone())
        .authority(uri.authority()?.clone())
        .path_and_query(format!("{prefix}{path}"))
        .build()
        .ok()
}

fn url_safe(value: &HeaderValue) -> Option<HeaderValue> {
    let safe = value.to_str().ok()?.replace('+', "-").replace('/', "_");
    HeaderValue::from_str(&safe).ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    /// Answers requests until the client closes the connection, or only the first one.
    async fn answer(mut client: UnixStream, only_first: bool) {
        let answer = "HTTP/1.1 200 OK\r\nContent-Length: 18\r\n\r\n{\"StatusCode\":143}";
        let mut request = [0; 4096];
        while client.read(&mut request).await.is_ok_and(|length| length > 0) {
            client.write_all(answer.as_bytes()).await.unwrap();
            if only_first {
                return;
            }
        }
    }

    #[tokio::test]
    async fn an_engine_that_closes_its_connections_was_stopped_when_the_container_ended() {
        for is_stopped in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let socket = dir.path().join("docker.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(answer(client, is_stopped));
                }
            });
            let version = ApiVersion { socket, prefix: Arc::default() };
            let end = version.wait_for_end("mesos-1").await.unwrap();
            assert_eq!((end.code, end.engine_stopped), (143, is_stopped));
        }
    }

    #[test]
    fn the_lower_version_wins_and_ancient_engines_are_refused() {
        assert_eq!(negotiate_version("1.41").unwrap(), (1, 41));
        assert_eq!(negotiate_version("1.53").unwrap(), API_VERSION_MAX);
        assert_eq!(negotiate_version("2.0").unwrap(), API_VERSION_MAX);
        for wrong in ["1.9", "1.24", "", "x.y", "1"] {
            assert!(negotiate_version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_version_goes_before_the_path() {
        let uri: Uri = "unix://2f61/containers/create?name=a%20b".parse().unwrap();
        assert_eq!(
            with_prefix(&uri, "/v1.41").unwrap().to_string(),
            "unix://2f61/v1.41/containers/create?name=a%20b"
        );
    }

    #[test]
    fn credentials_are_encoded_as_url_safe_base64() {
        assert_eq!(url_safe(&HeaderValue::from_static("a+b/c=")).unwrap(), "a-b_c=");
    }

    #[test]
    fn the_socket_comes_from_the_option_then_from_docker_host() {
        let path = |given: Option<&str>, host| socket_path(given.map(PathBuf::from), host, None).ok();
        assert_eq!(path(None, None), Some(DEFAULT_SOCKET.into()));
        assert_eq!(path(None, Some("")), Some(DEFAULT_SOCKET.into()));
        assert_eq!(path(None, Some("unix:///run/x.sock")), Some("/run/x.sock".into()));
        assert_eq!(path(Some("/a"), Some("unix:///b")), Some("/a".into()));
        assert_eq!(path(None, Some("tcp://host:2375")), None);
        let with_context = |host| socket_path(None, host, Some("/c".into())).unwrap();
        assert_eq!([None, Some("unix:///b")].map(with_context), ["/c", "/b"].map(PathBuf::from));
    }
}
