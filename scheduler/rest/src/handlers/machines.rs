//! Handlers of Gantry's own `/v1/machines` and `/v1/forecast`.

use std::time::Duration;

use api::{ForecastList, MachineChange, MachineInfo, MachineList, MachineRemoval};
use base::ids::MasterId;
use bytes::Bytes;
use diagnosis::changes::abandoned_volumes::Abandonment;
use diagnosis::changes::machine_removal::{self, RemovalPlan, RemovalStep, RemovalTerms};
use diagnosis::reasons::with_override;
use state::{Agent, Command, MachineRecord, MachineWork, SchedulingChange, State, Task};
use tokio::time::{Instant, sleep};
use views::json::machines::{agent_of, forecasts, machine_list};

use super::{agents, changes, masters, mirrors, volumes};
use crate::context::ApiContext;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Machines in one forecast, the fullest.
const FORECASTS_MAX: usize = 50;
/// How long one request works on a removal, and its pause while it waits.
const REMOVAL_TIME: Duration = Duration::from_secs(5);
const REMOVAL_PAUSE: Duration = Duration::from_millis(200);
const DEADLINE_MILLIS: u64 = 300_000;
const TEXT_BYTES_MAX: usize = 600;

async fn all(api: &ApiContext) -> ApiResult<MachineList> {
    let masters = masters::statuses_or_503(api).await?;
    Ok(machine_list(&api.cluster.state(), &api.cluster.measured(), &masters))
}

pub(super) fn find(all: &MachineList, name: &str) -> ApiResult<MachineInfo> {
    match all.named(name)[..] {
        [machine] => Ok(machine.clone()),
        [] => Err(ApiError::not_found(format!("Machine '{name}' does not exist"))),
        _ => Err(ApiError::conflict(format!("Several machines are called '{name}': say which by its id"))),
    }
}

/// Other people's clients pass the address to `ssh`, and `status` prints it in a command.
fn checked_ssh(text: &str) -> ApiResult<String> {
    let is_plain = |rest: &str| {
        !rest.starts_with('-') && rest.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:[]".contains(c))
    };
    match text
        .strip_prefix("ssh://")
        .filter(|rest| (1..=TEXT_BYTES_MAX).contains(&rest.len()) && is_plain(rest))
    {
        Some(_) => Ok(text.to_owned()),
        None => Err(ApiError::unprocessable(format!("'{text:.100}' is not an address such as ssh://root@a"))),
    }
}

/// `GET /v1/machines`.
pub(crate) async fn list(api: &ApiContext) -> ApiResult {
    Ok(response::ok(&all(api).await?))
}

/// `PATCH /v1/machines/{machine}`.
pub(crate) async fn change(api: &ApiContext, request: &ApiRequest, name: &str, body: &Bytes) -> ApiResult {
    let MachineChange { ssh, replaces } =
        serde_json::from_value(request::parse_json(&request.headers, body)?)
            .map_err(|error| ApiError::unprocessable(format!("The change is not valid: {error}")))?;
    if replaces.as_ref().is_some_and(|name| name.len() > TEXT_BYTES_MAX) {
        return Err(ApiError::unprocessable(format!("`replaces` has more than {TEXT_BYTES_MAX} bytes")));
    }
    let record = MachineRecord {
        ssh: ssh.as_deref().map(checked_ssh).transpose()?,
        replaces,
        ..MachineRecord::default()
    };
    let machine = find(&all(api).await?, name)?;
    let ip = machine.ip.parse().map_err(|_| ApiError::conflict("The machine has no address yet"))?;
    agents::describe(api, ip, record).await?;
    Ok(response::ok(&find(&all(api).await?, &machine.id)?))
}

/// `GET /v1/forecast`.
pub(crate) async fn forecast(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let all = all(api).await?;
    let mut chosen = match request.query.get("machine") {
        Some(name) => vec![find(&all, name)?],
        None => all.machines.iter().filter(|machine| machine.state != "down").cloned().collect(),
    };
    if chosen.len() > FORECASTS_MAX {
        chosen.sort_by_key(|machine| std::cmp::Reverse(machine.expected_mem));
        chosen.truncate(FORECASTS_MAX);
    }
    let (state, measured, control) =
        (api.cluster.state(), api.cluster.measured(), api.cluster.options().control);
    let planning = system::tasks::spawn_blocking(move || {
        let options = control.plan_options(measured.conditions.of_agents(), system::clock::now());
        forecasts(&state, &measured, &all, &chosen, options)
    });
    let forecasts = planning.await.map_err(|error| ApiError::conflict(error.to_string()))?;
    Ok(response::ok(&ForecastList { forecasts }))
}

/// `DELETE /v1/machines/{machine}`: takes the steps that are possible within a few seconds.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, name: &str) -> ApiResult {
    let (removal, id) = Removal::of(api, request, name).await?;
    let began = Instant::now();
    loop {
        let progress = removal.step(&find(&all(api).await?, &id)?).await?;
        if progress.is_over || progress.needs_stop || began.elapsed() > REMOVAL_TIME {
            return Ok(response::ok(&progress));
        }
        sleep(REMOVAL_PAUSE).await;
    }
}

/// `GET /v1/machines/{machine}/removal`: refuses what a removal would, and says what it would give up.
pub(crate) async fn preview_removal(api: &ApiContext, request: &ApiRequest, name: &str) -> ApiResult {
    let (removal, id) = Removal::of(api, request, name).await?;
    let (state, machine) = (api.cluster.state(), find(&all(api).await?, &id)?);
    let plan = agent_of(&state, &machine).map(|agent| removal.plan(&state, &machine, agent)).transpose()?;
    let given_up = plan.map(|plan| plan.given_up).unwrap_or_default();
    Ok(response::ok(&MachineRemoval { given_up, ..MachineRemoval::default() }))
}

struct Removal<'a> {
    api: &'a ApiContext,
    terms: RemovalTerms,
    /// The volumes that the person has named.
    start_empty: Vec<String>,
    successor: Option<String>,
    /// Whether to stop once its work is on other machines.
    keeps: bool,
}

impl<'a> Removal<'a> {
    /// Reads a request, and returns it with the id of its machine.
    async fn of(api: &'a ApiContext, request: &ApiRequest, name: &str) -> ApiResult<(Self, String)> {
        let flag = |name| request.query.flag(name, false);
        let removal = Self {
            api,
            terms: RemovalTerms {
                is_off: flag("machineIsOff"),
                wipes: flag("wipe"),
                is_forced: flag("force"),
                deadline_millis: agents::drain_timeout(request)?.unwrap_or(DEADLINE_MILLIS),
            },
            start_empty: agents::named_to_start_empty(request),
            successor: request.query.get("by").map(checked_ssh).transpose()?,
            keeps: flag("keep"),
        };

        let machines = all(api).await?;
        let id = find(&machines, name)?.id;
        let mut others = machines.machines.iter().filter(|other| other.id != id);
        if !removal.keeps && !others.any(|other| other.master.as_ref().is_some_and(|it| it.role == "voter")) {
            let advice = format!("clusterctl machines replace {name} ssh://HOST");
            return Err(ApiError::conflict(format!("It has the only master: use `{advice}`")));
        }
        Ok((removal, id))
    }

    /// Returns the command that asks for this removal.
    fn command(&self, state: &State, agent: &Agent) -> String {
        let name = agent.name_in_commands(&Agent::shared_hosts(state.agents.values())).to_owned();
        let mut command = match &self.successor {
            Some(ssh) if ssh.contains('[') => format!("clusterctl machines replace {name} '{ssh}'"),
            Some(ssh) => format!("clusterctl machines replace {name} {ssh}"),
            None => format!("clusterctl machines remove {name}"),
        };
        for (is_given, option) in
            [(self.terms.is_off, " --machine-is-off"), (self.terms.is_forced, " --force")]
        {
            if is_given {
                command += option;
            }
        }
        command.extend(self.start_empty.iter().map(|name| format!(" --start-empty {name}")));
        command
    }

    fn plan(&self, state: &State, machine: &MachineInfo, agent: &Agent) -> ApiResult<RemovalPlan> {
        let (api, conditions) = (self.api, self.api.cluster.observed_conditions());
        super::backups::check_not_restoring(state, &agent.id)?;

        let set_aside = api.cluster.measured().set_aside;
        if let Some(copy) = set_aside.iter().find(|copy| copy.agent == agent.id && copy.expires_at.is_none())
            && machine.state != "down"
            && !self.terms.wipes
        {
            let (id, owner) = (copy.id(), copy.owner_name());
            let refusal = format!(
                "{} has {id} of {owner}, which may have writes that exist nowhere else. Fetch it with \
                 `clusterctl volumes backup {id} {id}.tar`, delete it with `clusterctl volumes remove {id}`, and \
                 repeat the command",
                machine.name
            );
            return Err(ApiError::conflict(with_override(state, owner, refusal)));
        }

        let abandonment = Abandonment {
            command: &self.command(state, agent),
            wipes: self.terms.wipes,
            start_empty: &self.start_empty,
            set_aside: &set_aside,
        };
        let options = changes::plan_options(api, conditions.of_agents());
        machine_removal::plan(state, &conditions, agent, self.terms, abandonment, options)
            .map_err(ApiError::conflict)
    }

    async fn step(&self, machine: &MachineInfo) -> ApiResult<MachineRemoval> {
        let (api, state) = (self.api, self.api.cluster.state());
        let waiting = |waits_for| MachineRemoval { waits_for, ..MachineRemoval::default() };
        let mut over = MachineRemoval { is_over: true, ..MachineRemoval::default() };
        let agent = agent_of(&state, machine);
        let mut awaited = None;
        if let Some(agent) = agent {
            let plan = self.plan(&state, machine, agent)?;
            over.given_up = plan.given_up;
            match plan.step {
                RemovalStep::Leave(left) => awaited = left,
                RemovalStep::Wait(reason) => return Ok(waiting(Some(reason))),
                step => return self.take(agent, step).await.map(|()| waiting(None)),
            }
        }
        if self.keeps {
            return Ok(over);
        }
        if let Some(master) = &machine.master {
            api.cluster.record_change().await;
            changes::with_timeout(api.cluster.unrestricted().remove_master(MasterId(master.id))).await?;
        }
        match agent {
            Some(_) if awaited.is_some() => Ok(waiting(awaited)),
            Some(_) if machine.state != "down" => Ok(MachineRemoval {
                needs_stop: true,
                ..waiting(Some(format!("the agent on {} still runs", machine.name)))
            }),
            Some(agent) => agents::forget_with(api, &agent.id, &self.start_empty).await.map(|()| over),
            None => Ok(over),
        }
    }

    async fn take(&self, agent: &Agent, step: RemovalStep) -> ApiResult<()> {
        let api = self.api;
        let drain = async |timeout_millis| {
            let change = SchedulingChange::Drain { timeout_millis };
            changes::execute(api, Command::SetScheduling { agent: agent.id.clone(), change }).await.map(drop)
        };
        match step {
            RemovalStep::Drain => {
                let work = self
                    .successor
                    .clone()
                    .map_or(MachineWork::Removal, |ssh| MachineWork::Replacement { ssh });
                agents::describe(
                    api,
                    agent.info.ip,
                    MachineRecord { unfinished: Some(work), ..MachineRecord::default() },
                )
                .await?;
                drain(None).await
            }
            RemovalStep::SetDeadline => drain(Some(self.terms.deadline_millis)).await,
            RemovalStep::GiveUpTasks => agents::expunge_tasks(api, &agent.id, Task::can_move).await,
            RemovalStep::FailOver(volume) => {
                mirrors::switch(api, &volume.to_string(), self.terms.is_off, false).await.map(drop)
            }
            RemovalStep::MoveVolumes => {
                let staying = volumes::move_all_from(api, &agent.id).await?;
                let state = api.cluster.state();
                let is_moving =
                    state.volumes_on(&agent.id).iter().any(|volume| volume.first().copies.transfer.is_some());
                if is_moving || staying.is_empty() {
                    Ok(())
                } else {
                    Err(ApiError::conflict(staying.join("; ")))
                }
            }
            RemovalStep::Wait(_) | RemovalStep::Leave(_) => Ok(()),
        }
    }
}
