//! Chooses which master answers a request (marathon.md sections 0 and 5.10).
//!
//! `decide` is a pure function of the request, of the consistency of its operation, and of what this master knows about the
//! leader: this master answers, from its state as it is or after a read barrier; or the leader answers, through this master or
//! after a redirect; or the request is refused.

use axum::http::{HeaderMap, Method, header};
use master::context::Leadership;
use tokio::time::Instant;

use crate::context::ApiContext;
use crate::leader::leader_proxy::{AttemptFailure, via_value};
use crate::requests::request::{ApiRequest, MARATHON_VIA};
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::Consistency;

/// How a request is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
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

impl Decision {
    /// Whether this master calls the handler.
    pub(crate) fn is_served_here(&self) -> bool {
        matches!(self, Self::Serve | Self::ServeConsistent | Self::ServeStale)
    }

    /// Whether the body is read. That of a GET or HEAD request is ignored (clients.md rule 6).
    pub(crate) fn needs_body(&self, method: &Method) -> bool {
        let is_answered = matches!(self, Self::Serve | Self::ServeConsistent | Self::Proxy(_));
        is_answered && !matches!(*method, Method::GET | Method::HEAD)
    }
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoutingRefusal {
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
struct ThisMaster<'a> {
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
fn decide(request: &ApiRequest, consistency: Consistency, this: ThisMaster<'_>) -> Decision {
    let reads = request.is_read();
    if consistency == Consistency::Local {
        return Decision::Serve;
    }
    let is_replicated = matches!(consistency, Consistency::OwnCopy | Consistency::Barrier | Consistency::Log);
    if reads && is_replicated && this.has_state && request.query.flag("stale", false) {
        return Decision::ServeStale;
    }
    // Each master makes its own pages, also while there is no leader. Clients that it does not know are refused by the
    // leader, which records that.
    let is_page = reads && consistency == Consistency::OwnCopy;
    if is_page && this.has_state && request.principal.is_ok() {
        return Decision::Serve;
    }
    if this.leadership.leading {
        let needs_barrier = match consistency {
            Consistency::Barrier | Consistency::LeaderBarrier => true,
            Consistency::Log => reads,
            Consistency::Local | Consistency::OwnCopy | Consistency::Leader | Consistency::Redirected => {
                false
            }
        };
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
        Some(leader) if consistency == Consistency::Redirected && may_redirect => {
            Decision::Redirect(leader.clone())
        }
        Some(leader) => Decision::Proxy(leader.clone()),
        None => Decision::Refuse(RoutingRefusal::NoLeader),
    }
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

/// The attempts to answer one request.
pub(super) struct Attempts<'a> {
    request: &'a ApiRequest,
    consistency: Consistency,
    failed: usize,
    /// Until when the request may wait for a leader.
    deadline: Option<Instant>,
    has_read_failed: bool,
    /// Whether this master makes a page of what it has, because no leader has answered.
    is_last_resort: bool,
}

impl<'a> Attempts<'a> {
    pub fn new(request: &'a ApiRequest, consistency: Consistency) -> Self {
        Self {
            request,
            consistency,
            failed: 0,
            deadline: None,
            has_read_failed: false,
            is_last_resort: false,
        }
    }

    /// Decides how the next attempt is made.
    pub fn choose(&self, api: &ApiContext, leadership: &Leadership) -> Decision {
        if self.is_last_resort {
            return Decision::Serve;
        }
        let (master, no_leader) = (api.cluster.unrestricted(), Leadership::default());
        let this = ThisMaster {
            // Old masters may elect a leader after a restore. No agent obeys it, so what it acknowledged would be lost.
            leadership: if master.superseded.get().is_some() { &no_leader } else { leadership },
            advertised_http: &master.options.advertised_http,
            has_state: !master.state().cluster_id.is_nil(),
            may_redirect: !master.requires_tokens(),
        };
        decide(self.request, self.consistency, this)
    }

    /// Waits until another attempt can be made. Returns the refusal of the request if none can.
    pub(crate) async fn wait_for_next(
        &mut self,
        api: &ApiContext,
        tried: &Leadership,
        failed: AttemptFailure,
    ) -> ApiResult<()> {
        let (failure, may_repeat) = match failed {
            AttemptFailure::NotApplied(failure) => (failure, true),
            // The read may be what crashed the leader, so it is sent to two leaders at most.
            AttemptFailure::ReadFailed(_) if self.has_read_failed => (ApiError::read_not_retried(), false),
            AttemptFailure::ReadFailed(failure) => {
                self.has_read_failed = true;
                (failure, true)
            }
            AttemptFailure::Final(failure) => (failure, false),
        };
        self.failed += 1;
        if may_repeat && self.request.is_repeatable() && self.failed < LEADERS_TRIED_MAX {
            let deadline = *self.deadline.get_or_insert_with(|| api.leader_watch.wait_deadline());
            if api.leader_watch.wait_for_other(tried, deadline).await {
                return Ok(());
            }
        }
        let is_page = self.consistency == Consistency::OwnCopy && self.request.is_read();
        if !is_page || std::mem::replace(&mut self.is_last_resort, true) { Err(failure) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use views::request::principal::Principal;

    use super::Decision::*;
    use super::*;
    use crate::transport::client_proof::ClientProof;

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
        let (mut request, target, _) = crate::routes::parse(request.body(Body::empty()).unwrap());
        request.set_principal(Ok(Principal::local()));
        decide(
            &request,
            target.operation.consistency,
            ThisMaster { leadership, advertised_http: SELF, has_state, may_redirect: true },
        )
    }

    #[test]
    fn a_client_that_others_would_not_trust_is_not_redirected() {
        let request = Request::builder().uri("/v2/events").body(Body::empty()).unwrap();
        let (mut request, target, _) = crate::routes::parse(request);
        let leadership = &leadership(false, Some(OTHER));
        let this = ThisMaster { leadership, advertised_http: SELF, has_state: true, may_redirect: false };
        assert_eq!(decide(&request, target.operation.consistency, this), Proxy(OTHER.to_owned()));
        let this = ThisMaster { may_redirect: true, ..this };
        assert_eq!(decide(&request, target.operation.consistency, this), Redirect(OTHER.to_owned()));
        request.client.proof = ClientProof::Encrypted;
        assert_eq!(
            decide(&request, target.operation.consistency, this),
            Proxy(OTHER.to_owned()),
            "the address of the leader has no TLS"
        );
    }

    #[test]
    fn the_leader_refuses_clients_that_another_master_does_not_know() {
        let request = Request::builder().uri("/ui/apps").body(Body::empty()).unwrap();
        let (mut request, target, _) = crate::routes::parse(request);
        let leadership = &leadership(false, Some(OTHER));
        let this = ThisMaster { leadership, advertised_http: SELF, has_state: true, may_redirect: true };
        assert_eq!(decide(&request, target.operation.consistency, this), Proxy(OTHER.to_owned()));
        request.set_principal(Ok(Principal::local()));
        assert_eq!(decide(&request, target.operation.consistency, this), Serve);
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
            ("HEAD /v2/pods", ServeConsistent, proxy(), refuse()),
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
