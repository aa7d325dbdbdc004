//! Answers one request: finds its route, and tries backends until one responds.

use std::borrow::Cow;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http_body_util::Either;
use hyper::body::{Body, Incoming};
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, HeaderValue, ORIGIN, RETRY_AFTER, STRICT_TRANSPORT_SECURITY,
    TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use routes::{BackendProtocol, HttpRoute, PageKind, paths};
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::time::{Instant, timeout, timeout_at};

use crate::backend::Backend;
use crate::backend::liveness::WatchedStream;
use crate::balancer::{Balancer, FailedAttempts};
use crate::exchange::{HttpExchange, REQUEST_ID, ResponseStream};
use crate::front::Visitor;
use crate::headers::{self, OwnAnswer, RequestTarget};
use crate::limits::{LINGER, REQUEST_TIMEOUT};
use crate::pages::{self, Refusal, ResponseContent};
use crate::peer::{Entrance, Occupation, Upload, UploadProgress};
use crate::routing::{Dataplane, LiveRoute, RouteSettings, Routing};
use crate::rules::{compression, cors};
use crate::yielding::Standing;

/// What is recorded as the cause of its own errors while the ingress yields to others.
const BEHIND: &str = "This ingress was behind, and may have had outdated routes.";
/// Not 404, which clients and crawlers take as final: the table may be on its way. marathon-lb answers the same.
const NO_ROUTE: OwnAnswer =
    OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "No app has a route for this host and path.\n");
const NO_BACKEND: OwnAnswer = OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "No task of the app is ready.\n");
const UNREACHABLE: OwnAnswer =
    OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "No task of the app accepts connections.\n");
const BACKEND_FAILED: OwnAnswer = OwnAnswer(StatusCode::BAD_GATEWAY, "The app gave no valid response.\n");
const BACKEND_SLOW: OwnAnswer = OwnAnswer(StatusCode::GATEWAY_TIMEOUT, "The app did not respond in time.\n");
const BODY_SLOW: OwnAnswer =
    OwnAnswer(StatusCode::REQUEST_TIMEOUT, "The request's body did not arrive in time.\n");
const BODY_BROKEN: OwnAnswer = OwnAnswer(StatusCode::BAD_REQUEST, "The request's body is malformed.\n");
const BODY_LARGE: OwnAnswer = OwnAnswer(StatusCode::PAYLOAD_TOO_LARGE, "The request's body is too large.");
const MAINTENANCE: OwnAnswer = OwnAnswer(StatusCode::SERVICE_UNAVAILABLE, "The app is under maintenance.");

/// When clients and crawlers are to come back during maintenance.
const MAINTENANCE_RETRY_SECONDS: u32 = 60;
/// How often a request that can be repeated looks whether its backend has fallen silent.
const SILENCE_CHECK: Duration = Duration::from_millis(250);

/// Answers a request.
pub async fn answer(
    dataplane: Arc<Dataplane>,
    occupation: Occupation,
    request: Request<Incoming>,
) -> Result<Response<ResponseStream>, Infallible> {
    let mut exchange = HttpExchange::new(occupation, request.headers());
    let (mut head, body) = request.into_parts();
    let (http1, bodiless) = (head.version != Version::HTTP_2, head.method == Method::HEAD);
    exchange.occupation.0.set_body_unread(!body.is_end_stream());
    if !http1 {
        headers::join_cookies(&mut head.headers);
    }
    let client_upgrade = head.extensions.remove::<OnUpgrade>();
    let mut body = Upload::new(body, &exchange.occupation.0);
    let mut response = match route(&dataplane, &mut exchange, head, &mut body).await {
        Ok(response) => response,
        Err(refusal) => {
            let OwnAnswer(status, cause) = refusal.answer;
            let is_outdated = status.is_server_error() && dataplane.standing.yields();
            exchange.refused(if is_outdated { BEHIND } else { cause });
            let app = exchange.settings.as_ref().map_or("", |settings| &settings.route.app);
            let id = exchange.id.to_str().unwrap_or_default();
            refusal.page(&dataplane.routing.load().pages, app, id, bodiless)
        }
    };
    response.headers_mut().insert(REQUEST_ID, exchange.id.clone());
    // Dropping an unread body resets its stream, and curl 7.88 loses a response that arrives together with the reset.
    if !http1 && !body.is_end_stream() {
        tokio::spawn(timeout(LINGER, body.discard()));
    }
    exchange.answered(&dataplane, response.status().as_u16());
    if exchange.is_https && exchange.settings.as_ref().is_some_and(|it| it.route.hsts) {
        // Half a year, as in marathon-lb.
        let policy = HeaderValue::from_static("max-age=15768000");
        response.headers_mut().entry(STRICT_TRANSPORT_SECURITY).or_insert(policy);
    }
    if let Some(client) = client_upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
        exchange.occupation.0.switch_protocols();
        tokio::spawn(tunnel(client, hyper::upgrade::on(&mut response), exchange));
        return Ok(response.map(|content| ResponseStream { content, exchange: None }));
    }
    if http1 && exchange.occupation.0.is_closing() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|content| ResponseStream { content, exchange: Some(exchange) }))
}

/// Finds the route by the normalized path. The backend gets that too, unless it makes no difference to routes and rules: some
/// apps give `//` a meaning, or check a signature of the path.
fn find_route<'a>(
    routing: &'a Routing,
    entrance: Entrance,
    target: &mut RequestTarget,
) -> Result<&'a LiveRoute, OwnAnswer> {
    let host = target.host_and_port().0;
    let path = paths::normalize(target.uri.path());
    let live = routing.find(entrance, host, &path).ok_or(NO_ROUTE)?;
    let RouteSettings { route, side_doors, .. } = &*live.settings;
    if side_doors.as_ref().is_some_and(|doors| doors.is_ambiguous(route, host, &path)) {
        return Err(headers::BAD_PATH);
    }
    if let Cow::Owned(path) = path {
        let as_sent = routing.find(entrance, host, target.uri.path());
        if side_doors.is_some() || !as_sent.is_some_and(|other| std::ptr::eq(other, live)) {
            target.uri = (path + target.query()).try_into().or(Err(headers::BAD_PATH))?;
        }
    }
    Ok(live)
}

/// The way of one request to a backend.
struct Dispatch<'a> {
    dataplane: &'a Dataplane,
    target: &'a RequestTarget,
    settings: &'a RouteSettings,
    entrance: Entrance,
    protocol: BackendProtocol,
    /// The token in the client's sticky cookie.
    sticky: Option<u64>,
}

async fn route(
    dataplane: &Dataplane,
    exchange: &mut HttpExchange,
    mut head: Parts,
    body: &mut Upload,
) -> Result<Response<ResponseContent>, Refusal> {
    let (target, visitor, settings, sticky, auth_tasks) = {
        let routing = dataplane.routing.load();
        let visitor = Visitor::of(&routing.front, &exchange.occupation.0, &head.headers);
        let entrance = exchange.occupation.0.entrance;
        let target = RequestTarget::of(&head);
        exchange.is_https = visitor.is_https;
        if head.uri.path() == routes::READINESS_PATH && !matches!(entrance, Entrance::Port(_)) {
            return Ok(readiness(routing.is_ready, &dataplane.standing));
        }
        exchange.describe(dataplane, &head, target.as_ref().ok(), &visitor);
        let mut target = target?;
        let token = target.uri.path().strip_prefix("/.well-known/acme-challenge/");
        if let Some(authorization) = token.and_then(|token| routing.challenges.get(token)) {
            return Ok(pages::plain(StatusCode::OK, authorization.clone().into()));
        }
        let live = find_route(&routing, entrance, &mut target)?;
        let route = &live.settings.route;
        exchange.settings = Some(live.settings.clone());
        if let Some(location) =
            redirection(route, &target, visitor.is_https, entrance, dataplane.https_port.load(Relaxed))
        {
            let is_temporary = route.rules.as_ref().is_some_and(|rules| rules.temporary_redirect);
            return Ok(pages::redirect(&head.method, location, is_temporary));
        }
        if let Some(rules) = &live.settings.rules {
            rules.admit(visitor.ip)?;
        }
        if route
            .maintenance
            .as_ref()
            .is_some_and(|open| !open.iter().any(|network| network.contains(&visitor.ip)))
        {
            let seconds = MAINTENANCE_RETRY_SECONDS.into();
            return Err(Refusal::with_header(MAINTENANCE, PageKind::Maintenance, RETRY_AFTER, seconds));
        }
        let path = target.uri.path();
        // Only a page has relative links, and other clients may not follow a redirect.
        let is_for_page =
            matches!(head.method, Method::GET | Method::HEAD) && !head.headers.contains_key(UPGRADE);
        if is_for_page && route.needs_final_slash(path) {
            return Ok(pages::redirect(&head.method, format!("{path}/{}", target.query()), false));
        }
        let sticky = route.sticky_cookie.as_ref().and_then(|name| headers::sticky_token(&head.headers, name));
        exchange.backend =
            sticky.and_then(|token| live.balancer.by_token(token)).or_else(|| live.balancer.pick(&[]));
        (target, visitor, live.settings.clone(), sticky, live.auth_tasks.clone())
    };
    let peer = &exchange.occupation.0;

    let upgrade = headers::wanted_upgrade(&head);
    let upgrading = upgrade.is_some();
    let protocol = if upgrading { BackendProtocol::Http1 } else { settings.route.protocol };
    headers::rewrite_request(&mut head, &target, &settings.route, protocol, visitor)?;
    head.headers.insert(REQUEST_ID, exchange.id.clone());
    if let Some(doors) = &settings.side_doors {
        doors.remove_identity(&mut head.headers);
    }
    let mut bytes_max = u64::MAX;
    let mut takes_gzip = None;
    let mut origin = None;
    if let Some(rules) = &settings.rules {
        // A request that is refused has had no backend.
        let backend = exchange.backend.take();
        let is_preflight = cors::is_preflight(&head) && !upgrading;
        if !rules.written.cors.is_empty() {
            origin = head.headers.get(ORIGIN).cloned();
            if is_preflight {
                let mut response = pages::plain(StatusCode::OK, bytes::Bytes::new());
                rules.add_cors(response.headers_mut(), origin.as_ref(), true);
                return Ok(response);
            }
        }
        let needs_login = !(is_preflight && rules.written.open_preflights);
        if let Some(passwords) = rules
            .passwords
            .as_ref()
            .filter(|passwords| needs_login && !passwords.recognize(&mut head.headers))
        {
            Box::pin(passwords.check(&mut head.headers)).await?;
        }
        if let Some(service) = &rules.auth_service
            && needs_login
            && let Some(refusal) = Box::pin(service.ask(auth_tasks, &mut head, &target, peer.worker)).await?
        {
            return Ok(refusal);
        }
        takes_gzip = rules.written.compress.then(|| compression::is_accepted(&head.headers));
        rules.edit_request(&mut head.headers);
        bytes_max = rules.written.max_body_bytes.unwrap_or(bytes_max);
        if body.size_hint().lower() > bytes_max {
            return Err(BODY_LARGE.into());
        }
        exchange.backend = backend;
    }
    if let Some(upgrade) = upgrade {
        headers::set_upgrade(&mut head.headers, upgrade);
    }
    // Without this, hyper would drop a body of unknown length from a GET.
    if protocol == BackendProtocol::Http1
        && !body.is_end_stream()
        && !head.headers.contains_key(CONTENT_LENGTH)
    {
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let request = Request::from_parts(head, body.take(bytes_max));
    let has_body = !request.body().is_end_stream();
    let dispatch = Dispatch {
        dataplane,
        target: &target,
        settings: &settings,
        entrance: peer.entrance,
        protocol,
        sticky,
    };
    let mut response = dispatch.send(exchange, request).await?;
    exchange.ends_with_reset = has_body
        && protocol == BackendProtocol::Http1
        && response.status().is_client_error()
        && !response.headers().contains_key(CONTENT_LENGTH)
        && !response.headers().contains_key(TRANSFER_ENCODING);

    let switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let upgrade = switched
        .then(|| response.headers().get(UPGRADE).filter(|_| upgrading).cloned().ok_or(BACKEND_FAILED));
    *response.version_mut() = Version::HTTP_11;
    headers::remove_hop_by_hop(response.headers_mut(), |_| false);
    if let Some(upgrade) = upgrade {
        headers::set_upgrade(response.headers_mut(), upgrade?);
    }
    if let Some(rules) = &settings.rules {
        rules.edit_response(response.headers_mut(), exchange.is_https);
        rules.add_cors(response.headers_mut(), origin.as_ref(), false);
    }
    if let (Some(name), Some(backend)) = (&settings.route.sticky_cookie, &exchange.backend)
        && sticky != Some(backend.token)
    {
        headers::set_sticky_token(response.headers_mut(), name, backend.token);
    }
    Ok(match takes_gzip {
        Some(is_accepted) => compression::apply(response, is_accepted),
        None => response.map(Either::Left),
    })
}

fn readiness(is_open: bool, standing: &Standing) -> Response<ResponseContent> {
    let mut answer = if is_open && !standing.yields() {
        pages::plain(StatusCode::OK, "ready\n".into())
    } else {
        pages::plain(StatusCode::SERVICE_UNAVAILABLE, "not ready\n".into())
    };
    if !standing.is_fresh() {
        answer.headers_mut().insert(routes::LEADERLESS_HEADER, 1.into());
    }
    answer
}

fn https_location(target: &RequestTarget, https_port: u16) -> String {
    // A client that came by the default port sees the default ports, whatever they are mapped to.
    let (host, port) = target.host_and_port();
    let port =
        if matches!(port, "" | "80") || https_port == 443 { String::new() } else { format!(":{https_port}") };
    format!("https://{host}{port}{}", target.path_and_query())
}

/// Returns where a route sends the client instead of serving it.
fn redirection(
    route: &HttpRoute,
    target: &RequestTarget,
    is_https: bool,
    entrance: Entrance,
    https_port: u16,
) -> Option<String> {
    if route.redirect_to_https
        && !is_https
        && !route.http_only
        && https_port != 0
        && !matches!(entrance, Entrance::Port(_))
    {
        return Some(https_location(target, https_port));
    }
    let to = route.rules.as_ref()?.redirect.as_ref()?;
    let stripped = headers::stripped(route, target).filter(|_| route.strip_prefix);
    let rest = stripped.as_ref().map_or(target.path_and_query(), |(_, rest)| rest);
    let scheme = if is_https { "https" } else { "http" };
    Some(match target.host_and_port().1 {
        _ if to.contains('/') => format!("{}{rest}", to.trim_end_matches('/')),
        "" => format!("{scheme}://{to}{rest}"),
        port => format!("{scheme}://{to}:{port}{rest}"),
    })
}

impl Dispatch<'_> {
    /// Sends a request to the exchange's backend, and to others while it surely had no effect. One that was sent is
    /// repeated once, if it is idempotent and has no body.
    async fn send(
        &self,
        exchange: &mut HttpExchange,
        mut request: Request<Upload>,
    ) -> Result<Response<Incoming>, OwnAnswer> {
        let worker = exchange.occupation.0.worker;
        let progress = request.body().progress();
        let mut repeatable = progress.is_none() && request.method().is_idempotent();
        let mut failed = FailedAttempts::default();
        loop {
            let backend = exchange.backend.as_ref().ok_or(NO_BACKEND)?;
            // After a failure, the other pooled connections may be just as stale.
            let pooled = if failed.backends.is_empty() { backend.reuse(worker, self.protocol) } else { None };
            let link = match pooled {
                Some(link) => Ok(link),
                // Boxed, so that the future of every request does not have to be this large.
                None => Box::pin(backend.open(worker, self.protocol)).await,
            };
            let may_be_busy = link.as_ref().is_err_and(|error| backend.may_be_busy(error));
            let mut failure = UNREACHABLE;
            if let Ok(mut link) = link {
                let copy = repeatable.then(|| copy_of(&request));
                let leaves = repeatable.then_some(&**backend);
                let sent = self.in_time(pin!(link.send(request)), progress.as_deref(), leaves).await?;
                let unsent = match sent {
                    _ if progress.as_ref().is_some_and(|upload| upload.room.load(Relaxed) < 0) => {
                        return Err(BODY_LARGE);
                    }
                    Some(Ok(response)) => {
                        exchange.link = Some(link);
                        return Ok(response);
                    }
                    _ if progress.as_ref().is_some_and(|it| it.broken.load(Relaxed)) => {
                        return Err(BODY_BROKEN);
                    }
                    Some(Err(mut error)) => {
                        tracing::debug!("a request to {} failed: {:?}", backend.address, error.error());
                        error.take_message()
                    }
                    None => None,
                };
                failure = BACKEND_FAILED;
                repeatable &= unsent.is_some();
                request = unsent.or(copy).ok_or(failure)?;
            }
            if !failed.allow_another(backend, may_be_busy, self.timeout()) {
                return Err(failure);
            }
            self.settings.counters.retries.add(1);
            exchange.backend = self.with_balancer(|balancer| {
                let own = self.sticky.and_then(|token| balancer.by_token(token));
                own.or_else(|| balancer.pick(&failed.backends))
            });
        }
    }

    /// Chooses from the current table, since a backend of an earlier one may be stopping.
    fn with_balancer<T>(&self, choose: impl FnOnce(&Balancer) -> Option<T>) -> Option<T> {
        let routing = self.dataplane.routing.load();
        let live = routing.find(self.entrance, self.target.host_and_port().0, self.target.uri.path());
        choose(&live.filter(|live| live.settings.route.app == self.settings.route.app)?.balancer)
    }

    fn timeout(&self) -> Duration {
        self.settings
            .route
            .timeout_millis
            .map_or(REQUEST_TIMEOUT, |millis| Duration::from_millis(millis.into()))
    }

    /// Waits for a response. Each piece of the request's body starts the route's timeout anew. Returns `None` if the backend that
    /// the request `leaves` falls silent while there is another.
    async fn in_time<F: Future + Unpin>(
        &self,
        mut response: F,
        upload: Option<&UploadProgress>,
        leaves: Option<&Backend>,
    ) -> Result<Option<F::Output>, OwnAnswer> {
        let began = Instant::now();
        let mut deadline = began + self.timeout();
        let mut now = began;
        loop {
            let check = if leaves.is_some() { deadline.min(now + SILENCE_CHECK) } else { deadline };
            if let Ok(response) = timeout_at(check, &mut response).await {
                return Ok(Some(response));
            }
            if leaves.is_some_and(Backend::is_silent)
                && self.with_balancer(|balancer| Some(balancer.has_usable())) == Some(true)
            {
                return Ok(None);
            }
            now = Instant::now();
            deadline = upload.map_or(began, |upload| upload.last_frame.get().max(began)) + self.timeout();
            if now >= deadline {
                let awaits_client = upload.is_some_and(|upload| upload.awaits_client.load(Relaxed));
                return Err(if awaits_client { BODY_SLOW } else { BACKEND_SLOW });
            }
        }
    }
}

fn copy_of(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Copies bytes both ways after a switch of protocols. The exchange lasts as long as the tunnel.
async fn tunnel(client: OnUpgrade, backend: OnUpgrade, exchange: HttpExchange) -> Option<()> {
    let mut client = TokioIo::new(client.await.ok()?);
    let parts = match backend.await.ok()?.downcast::<TokioIo<WatchedStream>>() {
        Ok(parts) => parts,
        Err(encrypted) => {
            return copy_bidirectional(&mut client, &mut TokioIo::new(encrypted)).await.ok().map(drop);
        }
    };
    let mut backend = parts.io.into_inner().into_tunnel(exchange.backend.as_ref()?).ok()?;
    client.write_all(&parts.read_buf).await.ok()?;
    client.flush().await.ok()?;
    drop(parts.read_buf);
    copy_bidirectional(&mut client, &mut backend).await.ok().map(drop)
}
