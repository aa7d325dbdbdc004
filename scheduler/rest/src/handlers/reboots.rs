//! `POST /v1/machines/{machine}/reboot`: takes the next step before or after the reboot of a machine. The client has SSH, so it
//! does the reboot itself.

use api::RebootAnswer;
use bytes::Bytes;
use diagnosis::changes::machine_reboot::{Reboot, RebootStep, RebootedMachine};
use state::{Agent, Command, MachineRecord, MachineWork, SchedulingChange};
use system::clock::now;
use views::json::machines::{agent_of, machine_list};

use super::{agents, changes, machines, masters, volumes};
use crate::context::ApiContext;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

pub(crate) async fn step(api: &ApiContext, request: &ApiRequest, name: &str, body: &Bytes) -> ApiResult {
    let mut reboot: Reboot =
        serde_json::from_value(request::parse_json(&request.headers, body)?).map_err(|_| {
            ApiError::unprocessable("Send {} at first, and then the `progress` of the last answer")
        })?;
    let is_forced = request.query.flag("force", false);

    let masters = masters::statuses_or_503(api).await?;
    let (state, measured) = (api.cluster.state(), api.cluster.measured());
    let info = machines::find(&machine_list(&state, &measured, &masters), name)?;
    let faults = info.agent.iter().flat_map(|agent| &agent.conditions);
    let faults = Vec::from_iter(faults.map(|fault| (fault.r#type.to_string(), fault.message.clone())));
    let machine = RebootedMachine {
        agent: agent_of(&state, &info),
        leads: info.master.as_ref().is_some_and(|master| master.leader),
        faults: &faults,
        masters: &masters,
        agents: &measured.conditions,
        reports: &measured.queue_reports,
    };

    let step = if request.query.flag("giveUp", false) {
        reboot.step_back()
    } else {
        reboot.next_step(&state, machine, is_forced, now()).map_err(ApiError::conflict)?
    };
    let mut answer = RebootAnswer::default();
    match (step, machine.agent) {
        (RebootStep::Tell(news), _) => answer.news = Some(news),
        (RebootStep::Wait(reason), _) => answer.waits_for = Some(reason),
        (RebootStep::HandOver, _) => masters::hand_over(api, None).await?,
        (RebootStep::Move(volume, to), _) => {
            let claim = volumes::find(api, &volume.to_string())?;
            let _the_next_step_says_that_it_has_stayed = volumes::begin_move(api, &claim, Some(to)).await;
        }
        (step, Some(agent)) => schedule(api, agent, &step, reboot.was_cordoned, is_forced).await?,
        (_, None) => {}
    }

    answer.progress = serde_json::json!(reboot);
    answer.stage = answer.progress["stage"].as_str().unwrap_or_default().to_owned().into();
    Ok(response::ok(&answer))
}

async fn schedule(
    api: &ApiContext,
    agent: &Agent,
    step: &RebootStep,
    was_cordoned: bool,
    is_forced: bool,
) -> ApiResult<()> {
    let change = match step {
        RebootStep::Drain => SchedulingChange::Drain { timeout_millis: None },
        RebootStep::StopTasks => SchedulingChange::Drain { timeout_millis: Some(0) },
        RebootStep::Resume => SchedulingChange::Resume,
        RebootStep::Cordon => SchedulingChange::Cordon,
        _ => return Ok(()),
    };

    if *step == RebootStep::Drain {
        let unfinished = Some(MachineWork::Reboot { was_cordoned });
        agents::describe(api, agent.info.ip, MachineRecord { unfinished, ..MachineRecord::default() })
            .await?;
    }
    if *step == RebootStep::StopTasks && is_forced {
        agents::stop_needed_members(api, agent.id.clone(), change).await?;
    }
    changes::execute(api, Command::SetScheduling { agent: agent.id.clone(), change }).await.map(drop)
}
