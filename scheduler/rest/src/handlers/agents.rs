//! Handlers of Gantry's own `/v2/agents`: list agents with their resources, cordon, drain and resume them, give
//! up the tasks of one whose machine is off, and forget one that does not come back.

use api::{AgentDetails, OneAgent, RebalanceStep};
use axum::http::StatusCode;
use base::ids::{AgentId, TaskId};
use diagnosis::changes::abandoned_volumes::Abandonment;
use diagnosis::changes::removal_warnings::{self, AgentWithdrawal};
use diagnosis::forecast::shortages_without;
use planner::placement::AgentIndex;
use planner::rebalance::{restart_risk, would_spread};
use state::{
    Agent, Command, MachineCommand, MachineRecord, MachineWork, Presence, RefusalReason, SchedulingChange,
    State, Task,
};
use std::time::Duration;
use system::clock::now;
use tokio::time::{Instant, sleep};
use views::json::agent::{agent_details, agent_tasks};
use views::json::measured_agents::MeasuredAgents;

use crate::context::ApiContext;
use crate::handlers::{changes, volumes};
use crate::requests::paging::{self, RequestedPage};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// A machine that was switched off counts as answering for up to 5 s.
const SILENCE_PATIENCE: Duration = Duration::from_secs(7);
const SILENCE_PAUSE: Duration = Duration::from_millis(100);

/// `GET /v2/agents`. `embed=tasks` adds the tasks of each agent with their measured resource use.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    let with_tasks = embeds_tasks(request);
    let page = RequestedPage::of(request, |text| Some(AgentId::new(text)))?;
    let (agents, last) = page.select(state.agents.values().cloned(), |agent| agent.id.clone());
    let agents = agents.into_iter().map(move |agent| details(&state, &agent, &measured, with_tasks));
    let response = json_stream::respond(json_stream::object("agents", json_stream::list(agents)));
    Ok(paging::with_next_page(response, request, last))
}

/// `GET /v2/agents/{id}`.
pub(crate) fn get(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    let id = AgentId::new(id);
    let agent = state.agents.get(&id);
    let agent = agent.ok_or_else(|| ApiError::not_found(format!("Agent '{id}' does not exist")))?;
    Ok(response::ok(&OneAgent { agent: details(&state, agent, &measured, embeds_tasks(request)) }))
}

fn details(state: &State, agent: &Agent, measured: &MeasuredAgents, with_tasks: bool) -> AgentDetails {
    let tasks = with_tasks.then(|| agent_tasks(state, agent, measured, now()));
    AgentDetails { tasks, ..agent_details(state, agent, measured) }
}

/// `POST /v2/agents/{id}/cordon`, `/drain` and `/resume`.
pub(crate) async fn schedule(
    api: &ApiContext,
    request: &ApiRequest,
    id: &str,
    change: SchedulingChange,
) -> ApiResult {
    let (agent, before) = (AgentId::new(id), api.cluster.state());
    let warnings = match change {
        SchedulingChange::Cordon => removal_warnings::of_agent(&before, &agent, AgentWithdrawal::Cordon),
        SchedulingChange::Drain { .. } => {
            let conditions = api.cluster.observed_conditions();
            let options = changes::plan_options(api, conditions.of_agents());
            let shortages = before.agents.get(&agent).map(|agent| shortages_without(&before, agent, options));
            [
                removal_warnings::of_agent(&before, &agent, AgentWithdrawal::Stop),
                shortages.unwrap_or_default(),
            ]
            .concat()
        }
        SchedulingChange::Resume => Vec::new(),
    };
    changes::execute(api, Command::SetScheduling { agent, change }).await?;
    Ok(response::with_warnings(get(api, request, id)?, &warnings))
}

/// With `deadline`, in seconds, tasks that the agent still has after that time are ended. With `moveVolumes`, its persistent volumes
/// move as well. With `reboot`, the machine's record says what the drain is for. With `force`, members that would stay for their
/// majority stop now.
pub(crate) async fn drain(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let change = SchedulingChange::Drain { timeout_millis: drain_timeout(request)? };
    if request.query.flag("force", false) {
        stop_needed_members(api, AgentId::new(id), change).await?;
    }
    let staying = match request.query.flag("moveVolumes", false) {
        true => volumes::move_all_from(api, &AgentId::new(id)).await?,
        false => Vec::new(),
    };
    let state = api.cluster.state();
    if let Some(agent) = state.agents.get(&AgentId::new(id)).filter(|agent| !agent.is_draining())
        && request.query.flag("reboot", false)
    {
        let unfinished = Some(MachineWork::Reboot { was_cordoned: agent.is_cordoned() });
        describe(api, agent.info.ip, MachineRecord { unfinished, ..MachineRecord::default() }).await?;
    }
    Ok(response::with_warnings(schedule(api, request, id, change).await?, &staying))
}

pub(super) async fn stop_needed_members(
    api: &ApiContext,
    agent: AgentId,
    drain: SchedulingChange,
) -> ApiResult<()> {
    let (state, conditions) = (api.cluster.state(), api.cluster.observed_conditions());
    let is_silent = |task: &Task| conditions.silent_seconds(&task.agent).is_some();
    let needed = state.tasks_on(&agent).filter(|task| state.majority_needing(task, is_silent).is_some());
    let tasks = Vec::from_iter(needed.map(|task| task.id.clone()));
    if !tasks.is_empty() {
        // The drain keeps them from starting again.
        changes::execute(api, Command::SetScheduling { agent, change: drain }).await?;
        changes::execute(
            api,
            Command::KillTasks { tasks, wipe: false, reason: state::KillReason::Requested },
        )
        .await?;
    }
    Ok(())
}

/// Sets the given fields in the record of a machine.
pub(super) async fn describe(api: &ApiContext, ip: std::net::IpAddr, record: MachineRecord) -> ApiResult<()> {
    changes::execute(api, Command::Machine(MachineCommand::Describe { ip, record })).await.map(drop)
}

/// `GET /v1/rebalance`. It names one app at a time, because each restart changes where the next app fits best.
pub(crate) fn rebalance_step(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let state = api.cluster.state();
    let conditions = api.cluster.unrestricted().agent_conditions().borrow().clone();
    let options = changes::plan_options(api, &conditions);
    let after = request.query.get("after").unwrap_or_default();
    let mut apps: Vec<_> =
        state.apps.values().map(|entry| &entry.app).filter(|app| app.id.as_str() > after).collect();
    apps.sort_by_key(|app| app.id.as_str());
    let mut index = AgentIndex::default();
    let mut step = RebalanceStep::default();
    for app in apps.into_iter().filter(|app| would_spread(&mut index, &state, app, options)) {
        let Some(risk) = restart_risk(&state, app) else {
            step.restart = Some(app.id.to_string());
            break;
        };
        step.skipped.insert(app.id.to_string(), risk.to_string());
    }
    Ok(response::ok(&step))
}

pub(super) fn drain_timeout(request: &ApiRequest) -> ApiResult<Option<u64>> {
    let Some(text) = request.query.get("deadline") else { return Ok(None) };
    let seconds = text.parse::<u32>();
    let seconds = seconds.map_err(|_| {
        ApiError::bad_request(format!("deadline={text}: give a number of seconds, such as 600"))
    })?;
    Ok(Some(u64::from(seconds) * 1000))
}

/// `DELETE /v2/agents/{id}`: 409 while the agent has a session and answers. A silent agent is forgotten at once, and not only
/// when it is declared lost. Its tasks, which nothing else ends, go with it and are replaced. 409 also if apps or jobs have data
/// there, unless `wipe` is set: they begin again with empty volumes. Those with another copy or a backup have to be named in
/// `startEmpty`.
pub(crate) async fn forget(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let id = AgentId::new(id);
    if !is_silent_or_lost(api, &id)? {
        return Err(RefusalReason::AgentBusy(id).into());
    }
    let state = api.cluster.state();
    super::backups::check_not_restoring(&state, &id)?;

    let (wipes, start_empty) = (request.query.flag("wipe", false), named_to_start_empty(request));
    if !wipes
        && start_empty.is_empty()
        && let Some(owners) = removal_warnings::listed(&state.owners_of_data_on(&id))
    {
        let mut refusal = data_refusal(&id, &owners);
        if let Some(volume) = state.mirrored_on(&id).first() {
            refusal += &format!(
                ". To go on with a mirror: `clusterctl volumes failover {}`",
                state::short_task(volume)
            );
        }
        return Err(ApiError::conflict(refusal));
    }

    let named = String::from_iter(start_empty.iter().map(|name| format!(" --start-empty {name}")));
    let abandonment = Abandonment {
        command: &format!("clusterctl agents remove {id}{named}"),
        wipes,
        start_empty: &start_empty,
        set_aside: &api.cluster.measured().set_aside,
    };
    abandonment.check_names(&state, &id).map_err(ApiError::conflict)?;
    let conditions = api.cluster.observed_conditions();
    let is_silent = |task: &Task| conditions.silent_seconds(&task.agent).is_some();
    let mut warnings =
        abandonment.judge(&state, &state.volumes_on(&id), is_silent).map_err(ApiError::conflict)?;

    warnings.extend(removal_warnings::of_agent(&state, &id, AgentWithdrawal::Removal));
    forget_with(api, &id, &start_empty).await?;
    Ok(response::with_warnings(response::plain(StatusCode::NO_CONTENT, ""), &warnings))
}

/// Returns the volumes that a request names as `startEmpty`.
pub(super) fn named_to_start_empty(request: &ApiRequest) -> Vec<String> {
    request.query.get_all("startEmpty").map(str::to_owned).collect()
}

/// Forgets an agent with its tasks. The volumes in `start_empty` are given up even if they have a mirror or a backup.
pub(super) async fn forget_with(api: &ApiContext, id: &AgentId, start_empty: &[String]) -> ApiResult<()> {
    expunge_tasks(api, id, |_| true).await?;

    let (state, named) = (api.cluster.state(), Abandonment { start_empty, ..Abandonment::default() });
    let claims = state.volumes.values().filter(|claim| claim.agent == *id && named.names(claim));
    let start_empty = Vec::from_iter(claims.map(|claim| claim.key()));
    let command = if start_empty.is_empty() {
        Command::ForgetAgent { id: id.clone() }
    } else {
        Command::Machine(MachineCommand::Forget { agent: id.clone(), start_empty })
    };
    changes::execute(api, command).await
}

/// `POST /v2/agents/{id}/off`: a person says that the machine of the agent is off, so nothing runs there any more. Tasks are
/// replaced at once, also those that their agent may not have ended yet if it was only cut off. The agent keeps its id and
/// its volumes, and apps with persistent volumes wait for it. 409 if the agent goes on answering.
pub(crate) async fn give_up_tasks(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let agent = AgentId::new(id);
    if !await_silence(api, &agent).await? {
        return Err(ApiError::conflict(format!("Agent '{agent}' answers, so its machine is not off")));
    }
    let warnings = removal_warnings::of_agent(&api.cluster.state(), &agent, AgentWithdrawal::Stop);
    expunge_tasks(api, &agent, Task::can_move).await?;
    changes::execute(api, Command::Machine(MachineCommand::MarkOff(agent))).await?;
    Ok(response::with_warnings(get(api, request, id)?, &warnings))
}

/// Waits until the leader misses an agent that a person says is off. Returns `false` if it goes on answering.
pub(super) async fn await_silence(api: &ApiContext, id: &AgentId) -> ApiResult<bool> {
    let began = Instant::now();
    while !is_silent_or_lost(api, id)? {
        // A new leader gives agents some time to connect.
        let is_awaited = api.cluster.observed_conditions().is_awaited(id);
        if began.elapsed() >= if is_awaited { 3 * SILENCE_PATIENCE } else { SILENCE_PATIENCE } {
            return Ok(false);
        }
        sleep(SILENCE_PAUSE).await;
    }
    Ok(true)
}

/// Whether an agent is silent, or was declared lost.
fn is_silent_or_lost(api: &ApiContext, id: &AgentId) -> ApiResult<bool> {
    let state = api.cluster.state();
    let agent = state.agents.get(id).ok_or_else(|| RefusalReason::NoAgent(id.clone()))?;
    let is_silent = api.cluster.observed_conditions().silent_seconds(id).is_some();
    Ok(is_silent || agent.presence == Presence::Lost)
}

/// Declares an agent lost, and removes these of its tasks.
pub(super) async fn expunge_tasks(
    api: &ApiContext,
    id: &AgentId,
    is_removed: impl Fn(&Task) -> bool,
) -> ApiResult<()> {
    changes::execute(api, Command::MarkAgentLost { id: id.clone() }).await?;
    let state = api.cluster.state();
    let removed = state.tasks_on(id).filter(|task| is_removed(task));
    let tasks: Vec<TaskId> = removed.map(|task| task.id.clone()).collect();
    if !tasks.is_empty() {
        changes::execute(api, Command::Expunge { tasks }).await?;
    }
    Ok(())
}

/// Returns why an agent is not forgotten on which these apps and jobs have data, and what to do.
fn data_refusal(id: &AgentId, owners: &str) -> String {
    format!(
        "Agent '{id}' has persistent volumes of {owners}, which would begin again with empty ones, so nothing is changed. \
         If its machine is only off: `clusterctl agents off {id}` starts other tasks elsewhere and keeps the data. To give \
         the data up: `clusterctl agents remove {id} --wipe`"
    )
}

fn embeds_tasks(request: &ApiRequest) -> bool {
    request.query.get_all("embed").any(|value| matches!(value, "tasks" | "agent.tasks" | "agents.tasks"))
}
