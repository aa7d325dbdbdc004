//! Decides which master answers a request, and carries the decision out (marathon.md sections 0 and 5.10).
//!
//! `decide` is a pure function of the request and of what this master knows about the leader: this master
//! answers, from its state as it is or after a read barrier; or the leader answers, through this master or
//! after a redirect; or the request is refused.
//!
//! `route_request` carries the decision out. When the leader changes and the request surely had no effect, it
//! decides again. `LeaderWatch` bounds the wait: a request may wait for an election, but not longer than an
//! election takes.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use master::context::{Leadership, MasterContext};
use tokio::sync::watch;
use tokio::time::Instant;
use ui::UiRoute;
use views::request::embed::FieldSet;

use crate::access::{AuthenticationError, browser_security};
use crate::admission::fair_queue::{QueueClient, start_deadline};
use crate::context::ApiContext;
use crate::handlers::jobs::JobRoute;
use crate::handlers::{docs, exec};
use crate::leader::leader_proxy::{KnownLeader, ProxyError};
use crate::pages;
use crate::requests::request::{self, ApiRequest, SMALL_BYTES_MAX, check_query_size};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;
use crate::routes::{self, Route};

/// Header to which masters add themselves when they proxy a request; the name is Marathon's. `Via` holds the
/// same for other proxies.
pub(crate) const MARATHON_VIA: &str = "x-marathon-via";

/// How a request is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// This master answers at once: the request concerns this master alone, or is a change, which the log
    /// puts in order.
    Serve,
    /// This master answers after a read barrier, so that everything acknowledged before is applied.
    ServeConsistent,
    /// This master answers from its own copy of the state, and adds the log index of that copy.
    ServeStale,
    /// This master sends the request to the leader at this `host:port` and returns the response.
    Proxy(String),
    /// The client is redirected to the leader at this `host:port`, if that answers.
    Redirect(String),
    /// The request is refused, and nothing is changed.
    Refuse(RoutingRefusal),
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoutingRefusal {
    /// No leader is known, or this master was elected and is not ready yet. Both may change in a moment.
    NoLeader,
    /// The request has passed this master before.
    Loop,
    /// Another master sent the request here because it takes this master for the leader. It has to find the
    /// leader again.
    NotLeading,
}

/// What `decide` knows of this master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThisMaster<'a> {
    pub leadership: &'a Leadership,
    /// `host:port` at which other masters and clients reach its REST API.
    pub advertised_http: &'a str,
    /// Whether its state is one that the cluster has had, and not the empty one of a master that has just
    /// started.
    pub has_state: bool,
    /// Whether clients may be sent to other masters, which would have to trust them.
    pub may_redirect: bool,
}

/// Decides how a request is answered.
pub(crate) fn decide(request: &ApiRequest, this: ThisMaster<'_>) -> Decision {
    let reads = request.is_read();
    if is_local(&request.route, reads) {
        return Decision::Serve;
    }
    let is_replicated = !matches!(
        request.route,
        Route::Events
            | Route::Logs(_)
            | Route::Ui(UiRoute::LogStream | UiRoute::Usage | UiRoute::Measured(_))
    );
    if reads && is_replicated && this.has_state && request.query.flag("stale", false) {
        return Decision::ServeStale;
    }
    // Each master makes its own pages, also while there is no leader. Clients that it does not know are refused by the
    // leader, which records that.
    let is_page = reads && matches!(request.route, Route::Ui(UiRoute::Page(_)));
    if is_page && this.has_state && request.principal.is_ok() {
        return Decision::Serve;
    }
    if this.leadership.leading {
        // A page may be some milliseconds old, and should be there also while a majority is not.
        let has_barrier = reads && !matches!(request.route, Route::Events | Route::Ui(_));
        let needs_barrier = has_barrier || needs_current_state(&request.route);
        return if needs_barrier { Decision::ServeConsistent } else { Decision::Serve };
    }
    if has_visited(&request.headers, this.advertised_http) {
        return Decision::Refuse(RoutingRefusal::Loop);
    }
    // The leader may not have TLS yet, and a client that has asked with it is not sent on without it.
    let may_redirect = this.may_redirect && !request.client.proof.has_tls();
    match &this.leadership.leader_http {
        Some(leader) if leader == this.advertised_http => Decision::Refuse(RoutingRefusal::NoLeader),
        Some(_) if request.headers.contains_key(MARATHON_VIA) => Decision::Refuse(RoutingRefusal::NotLeading),
        Some(leader) if request.route == Route::Events && may_redirect => Decision::Redirect(leader.clone()),
        Some(leader) => Decision::Proxy(leader.clone()),
        None => Decision::Refuse(RoutingRefusal::NoLeader),
    }
}

/// Returns whether every master answers the route itself, also while there is no leader. Unlike Marathon's
/// standbys, masters need no leader for these. Routes that no master serves need none either.
fn is_local(route: &Route, reads: bool) -> bool {
    match route {
        Route::Ping | Route::Metrics | Route::Info | Route::Help | Route::Config | Route::Logging => true,
        Route::Plugins | Route::Capabilities | Route::Unknown | Route::Root | Route::Pods => true,
        Route::Jobs(JobRoute::Unknown | JobRoute::Info) | Route::OpenApi | Route::Docs(_) => true,
        Route::Ui(UiRoute::Asset(_) | UiRoute::Changes) => true,
        Route::Leader => reads,
        _ => false,
    }
}

/// Returns whether a change answers from the state without proposing a command: a plan never proposes one, and if
/// a task, an agent, a master, a job or a delay does not exist, nothing is written to the log. So the state must be current.
/// Other changes are checked when they are applied, or use a read barrier before they are refused
/// (`changes::deploy`).
fn needs_current_state(route: &Route) -> bool {
    matches!(
        route,
        Route::AppTasks(_)
            | Route::AppTask { .. }
            | Route::TasksDelete
            | Route::QueueDelay(_)
            | Route::Agent(_)
            | Route::AgentOff(_)
            | Route::Master(_)
            | Route::Exec(_)
            | Route::Jobs(_)
            | Route::Trust(_)
            | Route::Access(_)
            | Route::Plan
            | Route::PlanApply
            | Route::Apply
    )
}

/// Returns the value that this master adds to the `Via` headers of requests that it proxies.
pub(crate) fn via_value(advertised_http: &str) -> String {
    format!("1.1 {advertised_http}")
}

fn has_visited(headers: &HeaderMap, advertised_http: &str) -> bool {
    let own = via_value(advertised_http);
    let passed = headers.get_all(MARATHON_VIA).iter().chain(headers.get_all(header::VIA));
    passed
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|hop| hop.trim() == own)
}

/// Maximum number of leaders that a request is sent to. Its time usually runs out before.
const LEADERS_TRIED_MAX: usize = 8;
/// Header of a stale read: the response is at least as new as this log index.
const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-gantry-index");

/// The result of one attempt to answer a request.
enum RoutingAttempt {
    /// The request was answered.
    Answered(Response),
    /// The request had no effect; another master may lead in a moment.
    NotApplied(ApiError),
    /// The leader received this read and closed the connection or did not answer.
    ReadFailed(ApiError),
}

/// Answers a request, here or through the leader, unless its host name or its origin is refused.
pub(crate) async fn route_request(api: &Arc<ApiContext>, request: &ApiRequest, body: Body) -> Response {
    let allowed = api.allowed_hosts.check(request, api.cluster.unrestricted());
    let allowed = allowed.and_then(|()| browser_security::check_origin(request));
    let allowed = allowed.and_then(|()| check_query_size(&request.query));
    let mut unread = Some(body);
    let refused = match allowed {
        Ok(()) => match respond_within_limits(api, request, &mut unread).await {
            Ok(response) => return response,
            Err(refused) => refused,
        },
        Err(refused) => refused,
    };
    if let Some(body) = unread {
        request::discard_body(&request.headers, body).await;
    }
    with_own_headers(api, &api.leader_watch.current_leadership(), refused.into_response())
}

/// Answers a request within the limits on streams and large responses. Takes the body out of `unread` if it is needed.
async fn respond_within_limits(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    unread: &mut Option<Body>,
) -> ApiResult {
    let stream = api.client_limits.admit_stream(request, &api.cluster.state())?;
    let response = match (try_leaders(api, request, unread).await, pages::asked_page(request)) {
        (Err(error), Some(route)) if !error.is_access_refusal() => {
            // No leader has checked the rights of the client, so this master does.
            let authorized = api.authorize(request)?;
            let page = Box::pin(pages::page(&authorized, request, route));
            let page = run_queued(api, request, start_deadline(), true, page).await?;
            with_own_headers(api, &api.leader_watch.current_leadership(), page)
        }
        (response, _) => response?,
    };
    // A list is made while it is sent.
    let response = if stream.is_none() && response.body().size_hint().exact().is_none() {
        let client = QueueClient::of(request, &api.cluster.unrestricted().state());
        response.map(|body| api.fair_queue.body(client, body))
    } else {
        response
    };
    api.client_limits.admit_response(request, &api.cluster.state(), response, stream)
}

async fn try_leaders(api: &Arc<ApiContext>, request: &ApiRequest, unread: &mut Option<Body>) -> ApiResult {
    let mut received = Bytes::new();
    let mut _body_permit = None;
    let (mut deadline, mut has_read_failed) = (None, false);
    let mut last = None;
    for _ in 0..LEADERS_TRIED_MAX {
        let leadership = api.leader_watch.current_leadership();
        // Old masters may elect a leader after a restore. No agent obeys it, so what it acknowledged would be lost.
        let (is_superseded, no_leader) =
            (api.cluster.unrestricted().superseded.get().is_some(), Leadership::default());
        let decision = decide(
            request,
            ThisMaster {
                leadership: if is_superseded { &no_leader } else { &leadership },
                advertised_http: &api.cluster.options().advertised_http,
                has_state: !api.cluster.state().cluster_id.is_nil(),
                may_redirect: !api.cluster.unrestricted().requires_tokens(),
            },
        );
        // The leader checks the rights for requests that this master passes on, but does not see whether clients use TLS.
        let is_authorized_here =
            matches!(decision, Decision::Serve | Decision::ServeConsistent | Decision::ServeStale)
                || request.principal == Err(AuthenticationError::NoTls);
        let authorized = if is_authorized_here { Some(api.authorize(request)?) } else { None };
        let api = authorized.as_ref().unwrap_or(api);
        // The body of a GET or HEAD request is ignored (clients.md rule 6).
        if needs_body(&decision, &request.method) && unread.is_some() {
            _body_permit = api.client_limits.admit_body(request, &api.cluster.unrestricted().state())?;
            let body = unread.take().unwrap_or_default();
            received = request::read_body(&request.headers, body).await?;
            // The leader may have changed while the body arrived.
            if api.leader_watch.current_leadership() != leadership {
                continue;
            }
            if is_authorized_here {
                api.check_principal(request)?;
            }
        }
        match carry_out(api, request, &received, decision, &leadership).await? {
            RoutingAttempt::Answered(response) => return Ok(response),
            RoutingAttempt::NotApplied(failure) => last = Some(failure),
            // The read may be what crashed the leader, so it is sent to two leaders at most.
            RoutingAttempt::ReadFailed(_) if has_read_failed => return Err(ApiError::read_not_retried()),
            RoutingAttempt::ReadFailed(failure) => (last, has_read_failed) = (Some(failure), true),
        }
        let deadline = *deadline.get_or_insert_with(|| api.leader_watch.wait_deadline());
        if !api.leader_watch.wait_for_other(&leadership, deadline).await {
            break;
        }
    }
    Err(last.unwrap_or_else(ApiError::no_leader))
}

fn needs_body(decision: &Decision, method: &Method) -> bool {
    let is_answered = matches!(decision, Decision::Serve | Decision::ServeConsistent | Decision::Proxy(_));
    is_answered && !matches!(*method, Method::GET | Method::HEAD)
}

async fn carry_out(
    api: &Arc<ApiContext>,
    request: &ApiRequest,
    body: &Bytes,
    decision: Decision,
    leadership: &Leadership,
) -> ApiResult<RoutingAttempt> {
    let _work = request.client.activity.work();
    let dispatch = || dispatch_queued(api, request, body);
    let served = match decision {
        Decision::Serve => dispatch().await,
        Decision::ServeConsistent => match api.read_barrier().await {
            Ok(()) => dispatch().await,
            Err(failure) => Err(failure),
        },
        Decision::ServeStale => {
            let index = api.cluster.unrestricted().state().index.to_string();
            dispatch().await.map(|response| response::with_header(response, APPLIED_INDEX, &index))
        }
        Decision::Redirect(leader) => {
            if let Err(failure) = confirm_leader(api, KnownLeader { http: &leader, leadership }).await {
                return Ok(RoutingAttempt::NotApplied(failure));
            }
            let target = format!("http://{leader}{}", request.target);
            Ok(response::with_header(response::plain(StatusCode::FOUND, ""), header::LOCATION, &target))
        }
        Decision::Proxy(leader) => {
            let leader = KnownLeader { http: &leader, leadership };
            return match api.leader_proxy.send(&api.leader_watch, request, body.clone(), leader).await {
                Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                    exec::tunnel(api, request, response, leadership).map(RoutingAttempt::Answered)
                }
                // The response keeps the leader's headers.
                Ok(response) => Ok(RoutingAttempt::Answered(response)),
                Err(ProxyError::NotApplied(failure)) => Ok(RoutingAttempt::NotApplied(failure)),
                Err(ProxyError::ReadFailed(failure)) => Ok(RoutingAttempt::ReadFailed(failure)),
                Err(ProxyError::OutcomeUnknown(failure)) => Err(failure),
            };
        }
        Decision::Refuse(RoutingRefusal::NoLeader) => {
            // This master was replaced by a restore; starting its old peers would revive the old cluster.
            let superseded = api.cluster.unrestricted().superseded.get();
            let failure = superseded.map_or_else(ApiError::no_leader, ApiError::try_later);
            return Ok(RoutingAttempt::NotApplied(failure));
        }
        Decision::Refuse(RoutingRefusal::NotLeading) => return Err(ApiError::not_leading()),
        Decision::Refuse(RoutingRefusal::Loop) => Err(ApiError::proxy_loop()),
    };
    let refuse = |refused: ApiError| refused.with_extensions(FieldSet::of(&request.query)).into_response();
    match served {
        Err(failure) if failure.is_not_leader() => Ok(RoutingAttempt::NotApplied(failure)),
        served => {
            Ok(RoutingAttempt::Answered(with_own_headers(api, leadership, served.unwrap_or_else(refuse))))
        }
    }
}

/// A document up to this size takes little memory also when it is decoded, so each connection may have one.
const SHORT_BYTES_MAX: usize = 1024;

/// Calls the handler of a request, through the fair queue if that takes long. A document first waits until few others are
/// decoded. It counts until the response is made, since it is in memory also while its change waits for the replicated log.
async fn dispatch_queued(api: &Arc<ApiContext>, request: &ApiRequest, body: &Bytes) -> ApiResult {
    // Boxed, since the futures of all handlers would otherwise be a part of each future around this one, which are moved.
    let handler = Box::pin(routes::dispatch(api, request, body));
    // These responses take equally long however much there is in the cluster.
    if is_local(&request.route, request.is_read()) && docs::searched_text(request).is_none() {
        return handler.await;
    }
    let deadline = start_deadline();
    let response = run_queued(api, request, deadline, takes_long(request, body), handler);
    // The end of a run reads no document, and waits for tasks, which may take long to end.
    let ends_run = matches!(request.route, Route::Jobs(JobRoute::StopRun { .. }));
    if body.len() <= SHORT_BYTES_MAX || ends_run {
        return response.await?;
    }
    let is_small = body.len() <= SMALL_BYTES_MAX;
    let documents = if is_small { &api.small_documents } else { &api.large_documents };
    let client = QueueClient::of(request, &api.cluster.unrestricted().state());
    let slot = documents.acquire_by(&client, deadline).await.ok_or_else(ApiError::no_slot)?;
    slot.wait_for(response).await?
}

/// Returns whether the response to a request is known to take long: a page of the web UI, a search in the documentation, a read
/// with a long query, what a change would do, and a change with a large document or of a whole group. All others are measured.
fn takes_long(request: &ApiRequest, body: &Bytes) -> bool {
    if request.is_read() {
        // Each part of a long query, such as a selector of labels, may be compared with each app.
        let has_long_query = request.target.len() > SHORT_BYTES_MAX;
        return has_long_query
            || pages::asked_page(request).is_some()
            || docs::searched_text(request).is_some();
    }
    request.changes_nothing() || matches!(request.route, Route::Group(_)) || request::is_large(body)
}

/// Does work for a request. It waits for a free slot, until `deadline`, if it `takes_long`, or if other requests of the client
/// did lately.
async fn run_queued<T>(
    api: &ApiContext,
    request: &ApiRequest,
    deadline: Instant,
    takes_long: bool,
    work: Pin<Box<impl Future<Output = T>>>,
) -> ApiResult<T> {
    let client = QueueClient::of(request, &api.cluster.unrestricted().state());
    let done = api.fair_queue.run_future(&client, Some(deadline), takes_long, work).await;
    done.ok_or_else(ApiError::no_slot)
}

/// Asks a leader whether it leads. A client that is redirected to a dead one takes this master for dead as well, and
/// looks for others for seconds.
async fn confirm_leader(api: &ApiContext, leader: KnownLeader<'_>) -> ApiResult<()> {
    // The smallest response that needs a read barrier: the root without its apps and groups.
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/v2/groups?embed=none");
    let (request, _) = ApiRequest::new(request);
    match api.leader_proxy.send(&api.leader_watch, &request, Bytes::new(), leader).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(_) => Err(ApiError::no_leader()),
        Err(
            ProxyError::NotApplied(failure)
            | ProxyError::ReadFailed(failure)
            | ProxyError::OutcomeUnknown(failure),
        ) => Err(failure),
    }
}

/// Adds the headers that this master sets on its own responses.
fn with_own_headers(api: &ApiContext, leadership: &Leadership, mut response: Response) -> Response {
    browser_security::add_common_headers(&mut response, leadership, api.own_url.as_ref());
    response
}

/// Time that a request waits for a leader, counted from the moment when the last leader was lost. A cluster
/// that has had no majority for longer than this therefore fails requests at once. An election with the
/// default timing ends within it, so clients see a slow response and no error.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

/// Follows who leads, and since when there has been no leader.
#[derive(Debug)]
pub(crate) struct LeaderWatch {
    leadership: watch::Receiver<Leadership>,
    leaderless_since: Mutex<Option<Instant>>,
}

impl LeaderWatch {
    /// Starts to follow the leadership, until the returned value is dropped.
    pub fn watching(cluster: &MasterContext) -> Arc<Self> {
        let leadership = cluster.watch_leadership();
        let watch = Arc::new(Self { leadership, leaderless_since: Mutex::new(None) });
        let (weak, mut leadership) = (Arc::downgrade(&watch), cluster.watch_leadership());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                loop {
                    let has_leader = has_leader(&leadership.borrow_and_update());
                    let Some(watch) = weak.upgrade() else { return };
                    watch.record(has_leader, Instant::now());
                    drop(watch);
                    if leadership.changed().await.is_err() {
                        return;
                    }
                }
            });
        }
        watch
    }

    fn record(&self, has_leader: bool, now: Instant) {
        let mut leaderless = self.leaderless_since.lock().unwrap_or_else(PoisonError::into_inner);
        *leaderless = if has_leader { None } else { leaderless.or(Some(now)) };
    }

    /// Returns who leads, as far as this master knows.
    pub fn current_leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// Returns a receiver that is notified when the leadership changes.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns until when a request may wait if no leader can answer it now.
    pub fn wait_deadline(&self) -> Instant {
        let leaderless = *self.leaderless_since.lock().unwrap_or_else(PoisonError::into_inner);
        leaderless.unwrap_or_else(Instant::now) + ELECTION_WAIT
    }

    /// Waits for a leader other than that of `tried`, or for another term. Returns `false` if there is none
    /// by `deadline`.
    pub async fn wait_for_other(&self, tried: &Leadership, deadline: Instant) -> bool {
        let mut leadership = self.watch_leadership();
        let other = leadership.wait_for(|now| has_leader(now) && now != tried);
        matches!(tokio::time::timeout_at(deadline, other).await, Ok(Ok(_)))
    }
}

/// Returns whether a leader is known. It may have been elected without having applied the first entry of its
/// term: then it cannot answer yet, and `decide` lets the request wait instead of sending it there.
fn has_leader(leadership: &Leadership) -> bool {
    leadership.leading || leadership.leader_http.is_some()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use views::request::principal::Principal;

    use super::Decision::*;
    use super::*;
    use crate::access::ClientProof;

    const SELF: &str = "m1:80";
    const OTHER: &str = "m2:80";

    fn leadership(leading: bool, leader: Option<&str>) -> Leadership {
        Leadership { term: 1, leading, leader_http: leader.map(str::to_owned), ..Leadership::default() }
    }

    fn decided(
        request: &str,
        via: &[(&'static str, &'static str)],
        leadership: &Leadership,
        has_state: bool,
    ) -> Decision {
        let (method, target) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(target);
        let request = via.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let (mut request, _) = ApiRequest::new(request.body(Body::empty()).unwrap());
        request.set_principal(Ok(Principal::local()));
        decide(&request, ThisMaster { leadership, advertised_http: SELF, has_state, may_redirect: true })
    }

    #[test]
    fn a_client_that_others_would_not_trust_is_not_redirected() {
        let request = Request::builder().uri("/v2/events").body(Body::empty()).unwrap();
        let (mut request, _) = ApiRequest::new(request);
        let leadership = &leadership(false, Some(OTHER));
        let this = ThisMaster { leadership, advertised_http: SELF, has_state: true, may_redirect: false };
        assert_eq!(decide(&request, this), Proxy(OTHER.to_owned()));
        let this = ThisMaster { may_redirect: true, ..this };
        assert_eq!(decide(&request, this), Redirect(OTHER.to_owned()));
        request.client.proof = ClientProof::Encrypted;
        assert_eq!(decide(&request, this), Proxy(OTHER.to_owned()), "the address of the leader has no TLS");
    }

    #[test]
    fn the_leader_refuses_clients_that_another_master_does_not_know() {
        let request = Request::builder().uri("/ui/apps").body(Body::empty()).unwrap();
        let (mut request, _) = ApiRequest::new(request);
        let leadership = &leadership(false, Some(OTHER));
        let this = ThisMaster { leadership, advertised_http: SELF, has_state: true, may_redirect: true };
        assert_eq!(decide(&request, this), Proxy(OTHER.to_owned()));
        request.set_principal(Ok(Principal::local()));
        assert_eq!(decide(&request, this), Serve);
    }

    #[test]
    fn route_method_and_leadership_decide_on_the_routing() {
        let proxy = || Proxy(OTHER.to_owned());
        let refuse = || Refuse(RoutingRefusal::NoLeader);
        let redirect = Redirect(OTHER.to_owned());
        for (request, leading, following, leaderless) in [
            ("GET /v2/apps", ServeConsistent, proxy(), refuse()),
            ("HEAD /v2/apps", ServeConsistent, proxy(), refuse()),
            ("GET /v2/apps/a", ServeConsistent, proxy(), refuse()),
            ("POST /v2/apps", Serve, proxy(), refuse()),
            ("DELETE /v2/apps/a?stale=true", Serve, proxy(), refuse()),
            ("GET /v2/tasks", ServeConsistent, proxy(), refuse()),
            ("GET /v2/queue", ServeConsistent, proxy(), refuse()),
            ("GET /v2/agents", ServeConsistent, proxy(), refuse()),
            ("GET /v2/groups", ServeConsistent, proxy(), refuse()),
            ("GET /v2/deployments", ServeConsistent, proxy(), refuse()),
            ("GET /v2/backup", ServeConsistent, proxy(), refuse()),
            ("GET /v2/masters", ServeConsistent, proxy(), refuse()),
            ("DELETE /v2/masters/m2", ServeConsistent, proxy(), refuse()),
            ("DELETE /v2/agents/a", ServeConsistent, proxy(), refuse()),
            ("POST /v2/agents/a/off", ServeConsistent, proxy(), refuse()),
            ("DELETE /v2/queue/a/delay", ServeConsistent, proxy(), refuse()),
            ("DELETE /v2/leader", Serve, proxy(), refuse()),
            ("OPTIONS /v2/apps", Serve, proxy(), refuse()),
            ("DELETE /v2/apps/a/tasks", ServeConsistent, proxy(), refuse()),
            ("DELETE /v2/apps/a/tasks/t", ServeConsistent, proxy(), refuse()),
            ("POST /v2/tasks/delete", ServeConsistent, proxy(), refuse()),
            ("GET /v1/logs/t", ServeConsistent, proxy(), refuse()),
            ("GET /v1/logs/t?stale=true", ServeConsistent, proxy(), refuse()),
            ("GET /v2/events", Serve, redirect.clone(), refuse()),
            ("GET /v2/events?stale=true", Serve, redirect, refuse()),
            // These concern this master alone.
            ("GET /ping", Serve, Serve, Serve),
            ("GET /metrics", Serve, Serve, Serve),
            ("GET /v2/info", Serve, Serve, Serve),
            ("GET /v2/leader", Serve, Serve, Serve),
            ("POST /v2/info", Serve, Serve, Serve),
            ("HEAD /v2/pods", Serve, Serve, Serve),
            ("GET /", Serve, Serve, Serve),
            ("GET /nowhere", Serve, Serve, Serve),
            ("GET /v2/plugins", Serve, Serve, Serve),
            ("GET /capabilities", Serve, Serve, Serve),
            ("POST /logging", Serve, Serve, Serve),
            ("GET /docs/apps", Serve, Serve, Serve),
            ("GET /v2/openapi.json", Serve, Serve, Serve),
            // Pages show the copy of the master that is asked. What only the leader knows comes from there.
            ("GET /ui/apps", Serve, Serve, Serve),
            ("GET /ui/measured/apps?stale=true", Serve, proxy(), refuse()),
            ("GET /ui/apps?stale=true", ServeStale, ServeStale, ServeStale),
            ("GET /ui/log-stream?app=/a&stale=true", Serve, proxy(), refuse()),
            ("GET /ui/changes", Serve, Serve, Serve),
            ("GET /ui/assets/1/ui.css", Serve, Serve, Serve),
            // Stale reads.
            ("GET /v2/apps?stale=true", ServeStale, ServeStale, ServeStale),
            ("HEAD /v2/apps?stale=True", ServeStale, ServeStale, ServeStale),
            ("GET /v2/masters?stale=true", ServeStale, ServeStale, ServeStale),
            ("GET /v2/backup?stale=true", ServeStale, ServeStale, ServeStale),
            ("GET /v2/apps?stale=false", ServeConsistent, proxy(), refuse()),
        ] {
            let cases = [
                (leadership(true, Some(SELF)), leading),
                (leadership(false, Some(OTHER)), following),
                (leadership(false, None), leaderless.clone()),
                // Elected, but the first entry of its term is not applied.
                (leadership(false, Some(SELF)), leaderless),
            ];
            for (leadership, expected) in cases {
                assert_eq!(decided(request, &[], &leadership, true), expected, "{request} {leadership:?}");
            }
        }
    }

    #[test]
    fn a_master_without_a_state_has_nothing_stale() {
        let following = leadership(false, Some(OTHER));
        for request in ["GET /v2/apps?stale=true", "GET /ui/apps"] {
            assert_eq!(decided(request, &[], &following, false), Proxy(OTHER.to_owned()), "{request}");
        }
        let starting = leadership(false, None);
        assert_eq!(
            decided("GET /v2/apps?stale=true", &[], &starting, false),
            Refuse(RoutingRefusal::NoLeader)
        );
    }

    #[test]
    fn a_request_proxied_by_a_master_is_not_proxied_again() {
        let (following, leading) = (leadership(false, Some(OTHER)), leadership(true, Some(SELF)));
        for (via, expected) in [
            (&[("x-marathon-via", "1.1 m1:80")][..], Refuse(RoutingRefusal::Loop)),
            (&[("x-marathon-via", "1.1 m3:80, 1.1 m1:80")], Refuse(RoutingRefusal::Loop)),
            (
                &[("x-marathon-via", "1.1 m3:80"), ("x-marathon-via", "1.1 m1:80")],
                Refuse(RoutingRefusal::Loop),
            ),
            (&[("via", "1.0 cache, 1.1 m1:80")], Refuse(RoutingRefusal::Loop)),
            (&[("x-marathon-via", "1.1 m3:80")], Refuse(RoutingRefusal::NotLeading)),
            // Proxies that are not masters.
            (&[("via", "1.1 cache")], Proxy(OTHER.to_owned())),
            (&[("via", "1.1 m1:8080")], Proxy(OTHER.to_owned())),
        ] {
            assert_eq!(decided("POST /v2/apps", via, &following, true), expected, "{via:?}");
            assert_eq!(decided("POST /v2/apps", via, &leading, true), Serve, "{via:?}");
        }
    }
}

#[cfg(test)]
mod election_tests {
    use super::*;

    fn leader(term: u64, name: Option<&str>) -> Leadership {
        Leadership { term, leader_http: name.map(str::to_owned), ..Leadership::default() }
    }

    async fn settled(election: &LeaderWatch, leaderless: bool) {
        while election.leaderless_since.lock().unwrap().is_some() != leaderless {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_is_waited_for_and_a_lasting_lack_of_leaders_is_not() {
        let (cluster, _receivers) = MasterContext::new(crate::tests::options());
        let election = LeaderWatch::watching(&cluster);
        let (first, none, second) = (leader(1, Some("a:1")), leader(2, None), leader(2, Some("b:1")));
        cluster.set_leadership(first.clone());
        settled(&election, false).await;
        // The leader is known but does not answer: the wait begins now.
        assert_eq!(election.wait_deadline(), Instant::now() + ELECTION_WAIT);
        assert!(!election.wait_for_other(&first, Instant::now() + ELECTION_WAIT).await);

        cluster.set_leadership(none.clone());
        settled(&election, true).await;
        let lost = Instant::now();
        tokio::time::advance(Duration::from_millis(400)).await;
        assert_eq!(election.wait_deadline(), lost + ELECTION_WAIT);
        let waiting = election.wait_for_other(&none, election.wait_deadline());
        cluster.set_leadership(second);
        assert!(waiting.await);

        cluster.set_leadership(none.clone());
        settled(&election, true).await;
        tokio::time::advance(Duration::from_secs(60)).await;
        let began = Instant::now();
        assert!(!election.wait_for_other(&none, election.wait_deadline()).await);
        assert_eq!(began.elapsed(), Duration::ZERO, "there has been no leader for a minute");
    }
}
