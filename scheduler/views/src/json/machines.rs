//! The JSON of Gantry's own `/v1/machines` and `/v1/forecast`.

use std::collections::{BTreeMap, BTreeSet};

use api::{LossEffect, MachineForecast, MachineInfo, MachineList};
use base::ids::AgentId;
use diagnosis::forecast::{Fate, Outlook, fates_after_loss};
use diagnosis::measured::host_addresses;
use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use planner::placement::{AgentIndex, PlanOptions};
use state::{Agent, MachineWork, Presence, State};

use super::agent::agent_details;
use super::masters::master_details;
use super::measured_agents::MeasuredAgents;
use super::texts;

/// Number of apps that the line of `status` names for each outcome.
const NAMED_MAX: usize = 3;

/// Lists the machines.
pub fn machine_list(state: &State, measured: &MeasuredAgents, masters: &[MasterStatus]) -> MachineList {
    let agents = state.agents.values().map(|agent| agent_details(state, agent, measured));
    let members = masters.iter().filter(|master| master.role != MasterRole::Outside);
    let mut list =
        MachineList::of(agents.collect(), members.map(|master| master_details(master, None)).collect());
    for machine in &mut list.machines {
        if let Some(record) =
            machine.ip.parse().ok().and_then(|ip: std::net::IpAddr| state.machines.records.get(&ip))
        {
            (machine.ssh, machine.replaces) = (record.ssh.clone(), record.replaces.clone());
        }
        let Some(agent) = agent_of(state, machine) else { continue };
        let outside = &agent.info.outside;
        machine.lost_master = state.has_lost_master(agent.info.ip);
        machine.public_ips = texts(&outside.public_ips);
        machine.roles.extend(outside.ingress.map(|_| "ingress".into()));
        machine.expected_mem = agent.expected_mib();
        machine.unfinished = state.unfinished_work(agent).map(|work| match work {
            MachineWork::Reboot { was_cordoned: false } => "reboot".into(),
            MachineWork::Reboot { was_cordoned: true } => "rebootCordoned".into(),
            MachineWork::Removal => "removal".into(),
            MachineWork::Replacement { .. } => "replacement".into(),
        });
    }
    list
}

/// Returns the agent of a machine.
pub fn agent_of<'a>(state: &'a State, machine: &MachineInfo) -> Option<&'a Agent> {
    state.agents.get(&AgentId::new(machine.agent.as_ref()?.id.as_str())).map(AsRef::as_ref)
}

/// Returns what the loss of each of the `chosen` machines would do, the worst first.
pub fn forecasts<'a>(
    state: &State,
    measured: &MeasuredAgents,
    all: &MachineList,
    chosen: impl IntoIterator<Item = &'a MachineInfo>,
    options: PlanOptions<'_>,
) -> Vec<MachineForecast> {
    let mut index = AgentIndex::default();
    let effect = |name: &str, outcome: &'static str, text: String| LossEffect {
        name: name.to_owned(),
        outcome: outcome.into(),
        text,
    };
    let voters = Vec::from_iter(
        all.machines.iter().filter_map(|it| it.master.as_ref()).filter(|it| it.role == "voter"),
    );
    let forecast = |machine: &MachineInfo| {
        let mut effects = Vec::new();
        if let Some(own) = &machine.master {
            let left =
                voters.iter().filter(|other| other.id != own.id && other.reachable != Some(false)).count();
            effects.push(match 2 * left > voters.len() {
                true => effect(
                    "masters",
                    "serves",
                    format!("keep their majority: {left} of {} stay", voters.len()),
                ),
                false => effect(
                    "masters",
                    "down",
                    "lose their majority, so nothing restarts or fails over until it is back".to_owned(),
                ),
            });
        }
        if let Some(agent) = agent_of(state, machine) {
            // A machine that is dead already has written nothing since.
            let lost_at = (agent.presence == Presence::Lost).then_some(agent.presence_since);
            let now =
                measured.conditions.silent_since(&agent.id, options.now).or(lost_at).unwrap_or(options.now);
            let fates = fates_after_loss(&mut index, state, agent, PlanOptions { now, ..options });
            effects.extend(fates.iter().map(|(name, fate)| effect(name, fate.keyword(), fate.to_string())));
            let own = BTreeSet::from_iter([&[agent.info.ip], &agent.info.outside.public_ips[..]].concat());
            let is_kept_right = state.certificates.ingress.hook_job.is_some();
            for (host, addresses) in host_addresses::visible(&measured.host_addresses, state) {
                let floats =
                    |ip| state.certificates.ingress.public_addresses.contains(ip) && addresses.len() == 1;
                let Some(ip) = addresses.intersection(&own).find(|ip| !floats(ip)) else { continue };
                effects.push(match (is_kept_right, addresses.is_subset(&own)) {
                    (true, _) => effect(
                        &host,
                        "failsOver",
                        format!("resolves to {ip} until the hook job has changed that"),
                    ),
                    (false, true) => effect(&host, "down", format!("resolves only to this machine, at {ip}")),
                    (false, false) => effect(
                        &host,
                        "down",
                        format!("fails for some visitors, until you remove its DNS record for {ip}"),
                    ),
                });
            }
        }
        effects.sort_by_key(|it| {
            ["down", "doesNotFit", "failsOver", "restarts", "interrupted", "serves"]
                .iter()
                .position(|word| it.outcome == *word)
        });
        MachineForecast { machine: machine.name.clone(), effects }
    };
    chosen.into_iter().map(forecast).collect()
}

/// Leaves out the apps that `state` lacks, such as those of other groups.
pub(super) fn visible_outlook(state: &State, outlook: &Outlook) -> Outlook {
    let mut visible = outlook.clone();
    visible.values_mut().for_each(|fates| fates.retain(|app, _| state.app_by_path(app).is_some()));
    visible
}

/// Returns the end of a sentence that begins with "if a machine is lost".
pub(super) fn outlook_line(state: &State, outlook: &Outlook, masters_up: usize) -> Option<String> {
    if outlook.is_empty() || state.apps.is_empty() {
        return None;
    }
    let outlook = visible_outlook(state, outlook);
    let part = |is_meant: fn(&Fate) -> bool, verb: &str| {
        let all =
            outlook.iter().flat_map(|(agent, fates)| fates.iter().map(move |(app, fate)| (app, agent, fate)));
        let apps = all
            .filter(|(.., fate)| is_meant(fate))
            .map(|(app, agent, _)| (app, agent))
            .collect::<BTreeMap<_, _>>();
        let named =
            apps.iter().take(NAMED_MAX).map(|(app, agent)| format!("{app} (on {})", state.host_of(agent)));
        let more =
            apps.len().checked_sub(NAMED_MAX).filter(|more| *more > 0).map(|more| format!("{more} more"));
        (!apps.is_empty()).then(|| format!("{} {verb}", Vec::from_iter(named.chain(more)).join(", ")))
    };
    let parts = [part(Fate::lacks_room, "would not fit"), part(Fate::stays_down, "would stay down")];
    let is_last = state.masters.len() >= 3 && 2 * masters_up.saturating_sub(1) <= state.masters.len();
    let majority = is_last.then(|| "the masters may lose their majority".to_owned());
    let parts = Vec::from_iter(majority.into_iter().chain(parts.into_iter().flatten()));
    Some(match parts.is_empty() {
        true if state.masters.len() < 3 => {
            "the others have room, but the cluster needs three masters".to_owned()
        }
        true => "the others can take all its apps".to_owned(),
        false => parts.join("; "),
    })
}
