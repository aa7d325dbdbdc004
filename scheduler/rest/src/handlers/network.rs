//! Handlers of Gantry's own `/v1/network`: the cluster network, and the test of its tunnels.

use api::{NetworkChange, NetworkCheck, NetworkStatus};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use spec::limits::FRAME_BYTES_MAX;
use spec::wire::network::{
    DEFAULT_POOLS, DEFAULT_TUNNEL_PORT, NetworkMachine, NetworkSettings, Reachability, machine_address,
};
use state::{Agent, Command, NetworkCommand};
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
    let (reports, conditions) =
        (api.cluster.unrestricted().network_reports.load_full(), api.cluster.observed_conditions());
    // The condition of a machine that is set up comes from its own last test, which this one repeats.
    let obstacle = |agent: &Agent| {
        let is_ready = reports.get(&agent.id).is_some_and(|report| report.is_ready);
        let problem = conditions.machine(&agent.id)?.network.as_ref().filter(|_| !is_ready)?;
        Some(format!("{}: {problem}", agent.info.hostname))
    };
    let members = network.members.iter().filter_map(|(id, member)| {
        let agent = &**state.agents.get(id).filter(|agent| obstacle(agent).is_none())?;
        Some((agent, member.machine(agent, network.settings.port)))
    });
    let (agents, machines): (Vec<&Agent>, Vec<_>) = members.unzip();
    let call =
        AgentCall::ProbeNetwork(machines.iter().map(|machine| machine_address(machine.subnet)).collect());
    let probes: Vec<_> = agents.iter().map(|agent| probe(api, agent, &call)).collect();
    let results: Vec<_> = stream::iter(probes).buffered(CHECKS_AT_ONCE).collect().await;
    let mut problems =
        state.agents.values().filter_map(|agent| obstacle(agent)).take(PROBLEMS_MAX).collect::<Vec<_>>();
    problems.extend(pair_problems(&machines, &results).take(PROBLEMS_MAX));
    Ok(response::ok(&NetworkCheck { machines: network.members.len(), problems }))
}

async fn probe(api: &ApiContext, agent: &Agent, call: &AgentCall) -> TransferResult<Vec<Reachability>> {
    let answer = api.cluster.unrestricted().call_agent(&agent.id, call, TransferBody::default()).await?;
    Ok(answer.into_json(FRAME_BYTES_MAX).await?)
}

/// An echo tests both directions, so each pair is named once. A machine tests its own containers, too.
fn pair_problems<'a>(
    machines: &'a [NetworkMachine],
    results: &'a [TransferResult<Vec<Reachability>>],
) -> impl Iterator<Item = String> + 'a {
    let silent = machines.iter().zip(results).filter_map(|(machine, result)| {
        Some(format!("{} could not test the others: {}", machine.host, result.as_ref().err()?))
    });
    let pairs = (0..machines.len()).flat_map(move |one| (one..machines.len()).map(move |other| (one, other)));
    silent.chain(pairs.filter_map(move |(one, other)| {
        let seen = |from: usize, to: usize| {
            results[from].as_ref().ok()?.get(to)?.problem(&machines[from], &machines[to])
        };
        seen(one, other).or_else(|| seen(other, one))
    }))
}
