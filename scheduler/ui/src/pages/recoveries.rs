//! The masters' ways on for a volume whose data is out of reach, as buttons. Every page shows them through this module, so each has the
//! same ones in the same order. Nothing here decides what can be restored: [`Recovery::all`] does.

use std::collections::BTreeSet;

use base::ids::TaskId;
use diagnosis::reasons::{Recovery, RecoverySource, RecoveryStep, VolumeEvidence};
use maud::{Markup, html};
use state::VolumeClaim;

use super::data_names::{volume_name, volume_names};
use crate::context::PageContext;
use crate::parts::action::{Action, EarlierRequest};
use crate::parts::elements::{age, age_text};
use crate::route::{backups_url, segment};

/// Number of volumes whose remedies a page shows. The others follow as these come back.
const VOLUMES_SHOWN: usize = 10;

pub(super) fn evidence<'a>(context: &PageContext<'a>) -> VolumeEvidence<'a> {
    let measured = context.measured;
    VolumeEvidence {
        agents: &measured.conditions,
        set_aside: &measured.set_aside,
        findings: &measured.volume_findings,
    }
}

/// Returns the request of the REST API that does what the command of a step does.
fn request_of(step: &RecoveryStep) -> EarlierRequest {
    let (url, transfer_url) = match step {
        RecoveryStep::MachineOff(agent) => (format!("/v2/agents/{}/off", segment(agent)), None),
        RecoveryStep::FailOver { volume, is_machine_off } => {
            let (volume, flag) = (segment(volume), if *is_machine_off { "machineIsOff" } else { "force" });
            (format!("/v1/volumes/{volume}/failover?{flag}=true"), Some(format!("/v1/volumes/{volume}")))
        }
        RecoveryStep::Restore { names, to } => {
            let to = to.as_ref().map(|to| format!("&to={}", segment(to))).unwrap_or_default();
            (format!("/v1/backups/restore?name={}{to}", segment(&names.join(","))), None)
        }
        RecoveryStep::UseCopy(copy) => (format!("/v1/volume-copies/{copy}/use"), None),
    };
    EarlierRequest { url, transfer_url }
}

/// Returns the action that takes these steps, of which there is at least one.
pub(super) fn action_of(label: &str, effect: String, steps: &[RecoveryStep]) -> Action {
    let command = Vec::from_iter(steps.iter().map(ToString::to_string)).join(" && ");
    let mut before = Vec::from_iter(steps.iter().map(request_of));
    let url = before.pop().map(|last| last.url).unwrap_or_default();
    Action { before, ..Action::new(label, effect, "POST", url, command) }
}

/// Has the person confirm that the machine of a volume is off. Otherwise its tasks could run twice.
pub(super) fn after_switching_off(context: &PageContext<'_>, claim: &VolumeClaim, action: Action) -> Action {
    let host = context.state.host_of(&claim.agent);
    let effect = format!("First make sure that {host} is switched off. {}", action.effect);
    Action { effect, ..action }.confirmed_by(&host)
}

fn action(context: &PageContext<'_>, claim: &VolumeClaim, way: &Recovery) -> Action {
    let Recovery { host, .. } = way;
    let (label, origin) = match way.origin {
        RecoverySource::Mirror => (format!("Fail over to {host}"), "mirror"),
        RecoverySource::Backup { .. } => (format!("Restore the backup on {host}"), "last backup"),
        RecoverySource::Copy => (format!("Use the copy on {host}"), "copy there"),
    };
    let replaced = volume_names(context.state, &context.state.volume(claim).claims);
    let lost = age_text(context.now.millis_since(way.at) / 1000);
    let effect = format!(
        "The tasks start on {host} with the {origin}, without the writes of the last {lost}. It replaces the data of {replaced}."
    );
    let mut action = action_of(&label, effect, &way.steps);
    if way.origin != RecoverySource::Mirror {
        action = action.overriding_protection(context.state, &claim.path());
    }
    if way.needs_machine_off { after_switching_off(context, claim, action) } else { action }
}

pub(super) fn ways_of(context: &PageContext<'_>, claim: &VolumeClaim) -> Vec<Recovery> {
    Recovery::all(context.state, evidence(context), claim, context.now)
}

/// Returns a button with its cost for each way on. The first one loses least.
pub(super) fn buttons(context: &PageContext<'_>, claim: &VolumeClaim, ways: &[Recovery]) -> Markup {
    html! {
        div data-key="remedies" {
            @for (number, way) in ways.iter().enumerate() {
                @let action = Action { is_main: number == 0, ..action(context, claim, way) };
                div.actions.remedy data-key=(action.label) {
                    (action.render(context.principal))
                    span { "You lose the last " (age(way.at, context.now)) " of writes." }
                }
            }
            @if context.state.backups.is_some() { p data-key="others" { a href=(backups_url(claim)) { "Choose another backup" } } }
        }
    }
}

/// Returns the buttons for the volume that a problem names.
pub(super) fn of_task(context: &PageContext<'_>, volume: &TaskId) -> Option<Markup> {
    let claim = context.state.volumes.values().find(|claim| claim.task == *volume)?;
    let ways = ways_of(context, claim);
    if ways.is_empty() {
        return None;
    }
    Some(buttons(context, claim, &ways))
}

/// Lists those of these volumes that are out of reach and can be brought back; nothing if there are none.
pub(super) fn section<'a>(
    context: &PageContext<'_>,
    claims: impl Iterator<Item = &'a VolumeClaim>,
) -> Markup {
    let (mut items, mut covered) = (Vec::new(), BTreeSet::new());
    for claim in claims {
        if items.len() == VOLUMES_SHOWN {
            break;
        }
        if covered.contains(&claim.key()) || !context.state.has_written(claim) {
            continue;
        }
        let ways = ways_of(context, claim);
        if !ways.is_empty() {
            covered.extend(context.state.volume(claim).claims.iter().map(VolumeClaim::key));
            items.push((claim, ways));
        }
    }
    html! {
        @if !items.is_empty() {
            section.attention data-key="out-of-reach" aria-labelledby="out-of-reach" {
                h2 #out-of-reach { "Data out of reach" }
                p { "If you can bring the machine or its disk back, do that: it loses nothing." }
                ul.problems {
                    @for (claim, ways) in &items {
                        li data-key=(claim.key()) {
                            p.head { (volume_name(context.state, claim)) }
                            (buttons(context, claim, ways))
                        }
                    }
                }
            }
        }
    }
}
