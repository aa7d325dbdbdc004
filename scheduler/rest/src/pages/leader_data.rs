//! What only the leader knows and pages show: what it has measured, why tasks wait, and how far the masters are. A master
//! that does not lead makes pages from its own copy of the state, and asks the leader for the rest
//! (`GET /ui/measured`, followed by the address of the page).

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Uri, header};
use axum::response::Response;
use base::ids::{AppId, Owner};
use bytes::Bytes;
use diagnosis::measured::load_history::{LoadHistory, LoadPoint};
use diagnosis::measured::master_status::MasterStatus;
use http_body_util::{BodyExt, Limited};
use master::context::MasterContext;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};
use ui::{PageRoute, StateFreshness};
use views::json::measured_agents::{MeasuredAgents, RequestRate};
use views::json::network::network_status;

use crate::context::ApiContext;
use crate::handlers::{masters, volumes};
use crate::leader::leader_proxy::KnownLeader;
use crate::requests::request::ApiRequest;
use crate::responses::response;

/// Time for the leader to answer. After that the page is made without its answer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for this master to apply what the leader had applied when it answered.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of the largest response that is read. Of 10,000 agents it takes about 2 MB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// What the leader knows and other masters do not. Masters of different versions send it to each other during an upgrade:
/// a field that was renamed is missing there, and the page says that the leader did not answer. So this type and those in
/// it keep the names of their fields, and new fields have a default.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LeaderData {
    /// Log index of the leader's state.
    index: u64,
    pub measured: MeasuredAgents,
    /// The masters; `None` for pages that do not show them, and while they cannot be asked.
    pub masters: Option<Vec<MasterStatus>>,
    /// The cluster network, for its page.
    #[serde(default)]
    pub network: Option<api::NetworkStatus>,
}

impl LeaderData {
    /// Reads the data on the leader.
    async fn read(api: &ApiContext, route: &PageRoute) -> Self {
        let masters = shown_masters(api, route).await;
        let mut measured = api.cluster.measured();
        if matches!(route, PageRoute::Queue | PageRoute::App(_) | PageRoute::Job(_)) {
            let is_shown = |owner: &Owner| match (route, owner) {
                (PageRoute::App(path), Owner::App(app)) => app.as_str() == path,
                (PageRoute::Job(job), Owner::Run(run)) => run.job.as_str() == job,
                _ => matches!(route, PageRoute::Queue),
            };
            measured.standings = api.cluster.standings(is_shown).into();
        }
        if matches!(route, PageRoute::Overview | PageRoute::Project(_)) {
            measured.traffic = traffic(api);
        }
        if *route == PageRoute::Volumes {
            master::volumes::measure(api.cluster.unrestricted(), LEADER_TIMEOUT / 2).await;
            measured.volumes = volumes::measurements(api);
        }
        let network = (*route == PageRoute::Network).then(|| {
            let reports = api.cluster.unrestricted().network_reports.load();
            network_status(&api.cluster.state(), &reports, &measured.conditions)
        });
        Self { index: api.cluster.unrestricted().state().index, measured, masters, network }
    }

    /// Returns the data for a page that this master makes, and how its copy of the state compares with that of the leader.
    pub async fn fetch(api: &ApiContext, request: &ApiRequest, route: &PageRoute) -> (Self, StateFreshness) {
        let leadership = api.leader_watch.current_leadership();
        if leadership.leading {
            return (Self::read(api, route).await, StateFreshness::Current);
        }
        let own = &api.cluster.options().advertised_http;
        let leader = leadership.leader_http.as_deref().filter(|leader| leader != own);
        let response = match leader {
            None => Err(StateFreshness::Leaderless),
            Some(_) if request.query.flag("stale", false) => Err(StateFreshness::Unknown),
            Some(http) => ask(api, request, KnownLeader { http, leadership: &leadership }).await,
        };
        match response {
            Ok(data) => {
                let freshness = match catch_up(api.cluster.unrestricted(), data.index).await {
                    0 => StateFreshness::Current,
                    missing => StateFreshness::Behind(missing),
                };
                (data, freshness)
            }
            Err(freshness) => {
                (Self { masters: shown_masters(api, route).await, ..Self::default() }, freshness)
            }
        }
    }
}

/// Returns the latest traffic of each app that the client may see.
fn traffic(api: &ApiContext) -> BTreeMap<AppId, RequestRate> {
    let state = api.cluster.state();
    let master = api.cluster.unrestricted();
    // An app without tasks or requests gets no new points, so its last one may be old.
    let age_max = 3 * LoadHistory::step_millis(&master.state());
    let now = system::clock::now();
    let rates = state.apps.keys().filter_map(|id| {
        let LoadPoint { at, requests, errors, .. } = master.loads.history().points(id).pop()?;
        let is_known = now.millis_since(at) <= age_max && (requests + errors).is_finite();
        is_known.then(|| (id.clone(), RequestRate { requests, errors }))
    });
    rates.collect()
}

/// Returns the masters as this one knows them, if the page shows them.
async fn shown_masters(api: &ApiContext, route: &PageRoute) -> Option<Vec<MasterStatus>> {
    match route {
        PageRoute::Overview | PageRoute::Masters | PageRoute::Machines => masters::statuses(api).await.ok(),
        _ => None,
    }
}

/// `GET /ui/measured/PAGE`: sends another master what it needs for a page, as far as the client of the page may see it.
pub(crate) async fn send(api: &ApiContext, request: &ApiRequest, route: &PageRoute) -> Response {
    let (data, state) = (LeaderData::read(api, route).await, api.cluster.state());
    let agents = ui::agents_with_shown_tasks(&state, route, &request.query);
    let app = if let PageRoute::App(path) = route { Some(path.as_str()) } else { None };
    let measured = data.measured.reduced_to(&state, &agents, app);
    response::ok(&LeaderData { measured, ..data })
}

/// Asks the leader in the name of the client that has asked for a page. The error says what is known of the state without
/// an answer.
async fn ask(
    api: &ApiContext,
    request: &ApiRequest,
    leader: KnownLeader<'_>,
) -> Result<LeaderData, StateFreshness> {
    let page = request.target.split_once("/ui").map_or("", |(_, page)| page);
    let Ok(target) = format!("/ui/measured{page}").parse::<Uri>() else {
        return Err(StateFreshness::Unknown);
    };
    let mut to_leader = Request::new(Body::empty());
    *to_leader.uri_mut() = target;
    *to_leader.headers_mut() = request.headers.clone();
    // The response is read here, and not by the client.
    to_leader.headers_mut().remove(header::ACCEPT_ENCODING);
    to_leader.extensions_mut().insert(request.client.clone());
    let (to_leader, _) = ApiRequest::new(to_leader);
    let response = async {
        let response =
            api.leader_proxy.send(&api.leader_watch, &to_leader, Bytes::new(), leader).await.ok()?;

        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await.ok()?;
        serde_json::from_slice(&body.to_bytes()).ok()
    };
    timeout(LEADER_TIMEOUT, response).await.ok().flatten().ok_or(StateFreshness::Unknown)
}

/// Waits until this master has applied the log up to `index`, so that a page shows the change after which it was asked
/// for. Returns the number of entries that are still missing after [`CATCH_UP_TIMEOUT`].
async fn catch_up(cluster: &MasterContext, index: u64) -> u64 {
    let (mut applied, deadline) = (cluster.subscribe(), Instant::now() + CATCH_UP_TIMEOUT);
    while cluster.state().index < index && timeout_at(deadline, applied.recv()).await.is_ok() {}
    index.saturating_sub(cluster.state().index)
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use serde_json::Value;

    use super::*;

    /// What masters of this format send.
    const SENT: &str = r#"{
        "index": 7,
        "measured": {
            "usage": {"a": {"at": "2020-01-01T00:00:00.000Z", "machine": {"cpus_milli": 1500, "mem_bytes": 9}, "tasks": []}},
            "waiting": {"/web": {
                "since": "2020-01-01T00:00:00.000Z", "processed": 2, "unused": 1,
                "last_unused_at": "2020-01-01T00:00:01.000Z", "last_used_at": null,
                "last_agents": {"processed": 1, "declined": [0, 0, 0, 0, 1, 0, 0, 0, 0, 0]},
                "launch_attempt": {"processed": 2, "declined": [0, 0, 0, 0, 2, 0, 0, 0, 0, 0]},
                "sample": [{"agent": "a", "reasons": ["InsufficientCpus"], "detail": "needs 9.0 cpus, 1.0 free"}]
            }},
            "waitingRuns": {"report/20200101120000abcde": "not enough cpus"},
            "silent": {
                "conditions": {"a": {
                    "silent_since": {"secs": 3, "nanos": 0}, "is_absent": true, "is_unresponsive": false,
                    "machine": {"docker": null, "disk": "full", "memory": null}
                }},
                "now": {"secs": 8, "nanos": 0}
            }
        },
        "masters": [{
            "id": 1, "role": "Voter", "leader": true, "reachable": null, "behind": 0,
            "info": {"name": "m1", "http": "m1:8080", "rpc": "192.0.2.1:5050", "dns": "192.0.2.1:53", "version": "0.3.0"}
        }]
    }"#;

    /// Whether `written` has everything that is in `sent`. It may have more fields.
    fn has_all(written: &Value, sent: &Value) -> bool {
        match (written, sent) {
            (Value::Object(written), Value::Object(sent)) => {
                sent.iter().all(|(name, value)| written.get(name).is_some_and(|found| has_all(found, value)))
            }
            (Value::Array(written), Value::Array(sent)) => {
                written.len() == sent.len()
                    && written.iter().zip(sent).all(|(one, other)| has_all(one, other))
            }
            _ => written == sent,
        }
    }

    /// During an upgrade the leader and the master that makes a page have different versions.
    #[test]
    fn masters_of_other_versions_read_the_data_of_the_leader() {
        let data: LeaderData = serde_json::from_str(SENT).unwrap();
        assert_eq!(data.measured.conditions.silent_seconds(&AgentId::new("a")), Some(5));
        let written = serde_json::to_value(&data).unwrap();
        assert!(has_all(&written, &serde_json::from_str(SENT).unwrap()), "{written}");
    }
}
