//! Handlers of Gantry's own `/v1/network`: the cluster network, and the test of its tunnels.

use api::{NetworkChange, NetworkCheck, NetworkStatus};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use spec::limits::FRAME_BYTES_MAX;
use spec::network::{DEFAULT_POOLS, DEFAULT_TUNNEL_PORT, NetworkSettings, Reachability, machine_address};
use state::{Agent, Command, NetworkCommand, State};
use transfer::{AgentCall, TransferBody, TransferResult};
use views::json::network::network_status;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Machines that test the others at the same time.
const CHECKS_AT_ONCE: usize = 256;
/// Problems that a check names. With one port blocked everywhere, every pair has one.
const PROBLEMS_MAX: usize = 100;

/// `GET /v1/network`.
pub(crate) fn show(api: &ApiContext) -> Response {
    let reports = api.cluster.unrestricted().network_reports.load();
    let status = network_status(&api.cluster.state(), &reports, &api.cluster.observed_conditions());
    response::ok(&NetworkStatus { on_demand: api.cluster.options().is_network_on_demand, ..status })
}

/// `POST /v1/network/enable`.
pub(crate) async fn enable(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let invalid = |reason| ApiError::unprocessable(format!("The network was not enabled: {reason}"));
    let change = match body.is_empty() {
        true => NetworkChange::default(),
        false => serde_json::from_value(request::parse_json(&request.headers, body)?)
            .map_err(|error| invalid(error.to_string()))?,
    };
    let settings = choose_settings(api, &change).map_err(invalid)?;
    changes::execute(api, Command::Network(NetworkCommand::Enable(settings))).await?;
    Ok(show(api))
}

/// Completes the settings by the current ones or the defaults, and checks the pool against the routes of all machines.
fn choose_settings(api: &ApiContext, change: &NetworkChange) -> Result<NetworkSettings, String> {
    let (state, reports) = (api.cluster.state(), api.cluster.unrestricted().network_reports.load());
    let current = state.network.as_ref().map(|network| network.settings);
    let port = change.port.or(current.map(|it| it.port)).unwrap_or(DEFAULT_TUNNEL_PORT);
    let pools = match (&change.pool, current) {
        (Some(pool), _) => {
            vec![pool.parse().map_err(|_| format!("'{pool}' is not a range such as {}", DEFAULT_POOLS[0]))?]
        }
        (None, Some(current)) => vec![current.pool],
        (None, None) => DEFAULT_POOLS.to_vec(),
    };
    let mut overlaps = Vec::new();
    for settings in pools.into_iter().map(|pool| NetworkSettings { pool, port }) {
        settings.check()?;
        let overlap =
            reports.iter().find_map(|(id, it)| Some((state.agents.get(id)?, settings.overlap(&it.routes)?)));
        match overlap.filter(|_| current.is_none_or(|it| it.pool != settings.pool)) {
            None => return Ok(settings),
            Some((agent, route)) => overlaps.push(format!(
                "the pool {} overlaps the route to {route} of {}",
                settings.pool, agent.info.hostname
            )),
        }
    }
    Err(format!("{}. Choose a free range with --pool", overlaps.join(", and ")))
}

/// `POST /v1/network/disable`.
pub(crate) async fn disable(api: &ApiContext) -> ApiResult {
    changes::execute(api, Command::Network(NetworkCommand::Disable)).await?;
    Ok(show(api))
}

/// `POST /v1/network/check`.
pub(crate) async fn check(api: &ApiContext) -> ApiResult {
    let state = api.cluster.state();
    let network = state.network.as_deref().ok_or_else(|| {
        ApiError::conflict("The cluster network is not enabled: `clusterctl network enable` turns it on")
    })?;
    let members = network.members.iter().filter_map(|(id, it)| Some((&**state.agents.get(id)?, it.subnet)));
    let (agents, addresses): (Vec<&Agent>, _) =
        members.map(|(agent, subnet)| (agent, machine_address(subnet))).unzip();
    let call = AgentCall::ProbeNetwork(addresses);
    let probes: Vec<_> = agents.iter().map(|agent| probe(api, agent, &call)).collect();
    let results: Vec<_> = stream::iter(probes).buffered(CHECKS_AT_ONCE).collect().await;
    let mut problems = machine_problems(api, &state);
    problems.extend(pair_problems(&agents, &results, network.settings.port).take(PROBLEMS_MAX));
    Ok(response::ok(&NetworkCheck { machines: agents.len(), problems }))
}

async fn probe(api: &ApiContext, agent: &Agent, call: &AgentCall) -> TransferResult<Vec<Reachability>> {
    let answer = api.cluster.unrestricted().call_agent(&agent.id, call, TransferBody::default()).await?;
    Ok(answer.into_json(FRAME_BYTES_MAX).await?)
}

fn machine_problems(api: &ApiContext, state: &State) -> Vec<String> {
    let conditions = api.cluster.observed_conditions();
    let problems = state.agents.values().filter_map(|agent| {
        Some(format!("{}: {}", agent.info.hostname, conditions.machine(&agent.id)?.network.as_ref()?))
    });
    problems.take(PROBLEMS_MAX).collect()
}

/// An echo tests both directions, so each pair is named once.
fn pair_problems<'a>(
    agents: &'a [&Agent],
    results: &'a [TransferResult<Vec<Reachability>>],
    port: u16,
) -> impl Iterator<Item = String> + 'a {
    let silent = agents.iter().zip(results).filter_map(|(agent, result)| {
        Some(format!("{} could not test the others: {}", agent.info.hostname, result.as_ref().err()?))
    });
    let pairs = (0..agents.len()).flat_map(move |one| (one + 1..agents.len()).map(move |other| (one, other)));
    silent.chain(pairs.filter_map(move |(one, other)| {
        let seen = |from: usize, to: usize| results[from].as_ref().ok()?.get(to).copied();
        let worst = [seen(one, other), seen(other, one)].into_iter().flatten().find(|it| *it != Reachability::Reached);
        let [one, other] = [one, other].map(|at| &agents[at].info);
        let hosts = format!("{} and {}", one.hostname, other.hostname);
        Some(match worst? {
            Reachability::OnlySmallPackets => format!(
                "{hosts} exchange only small packets: the path between them has a lower MTU than their interfaces. Lower that of \
                 the interfaces"
            ),
            _ => format!(
                "{hosts} do not reach each other. If both are up, allow UDP port {port} between {} and {}, in both directions",
                one.ip, other.ip
            ),
        })
    }))
}
