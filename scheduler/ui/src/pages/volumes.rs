//! The page of persistent volumes: where they are, how full they are, their backups, restores and moves, and
//! the copies that are set aside.

use api::VolumeInfo;
use base::ids::{AgentId, TaskId};
use diagnosis::measured::volume_copies::SetAsideCopy;
use diagnosis::reasons::RecoveryStep;
use maud::{Markup, html};
use state::VolumeClaim;
use views::json::volumes::{copy_info, volume_list};

use super::data_names::{instance_of, volume_names};
use super::recoveries::{self, action_of, evidence};
use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{
    TableRow, age, badge, empty, list_page, memory, memory_of_bytes, sentence, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

/// Number of apps that are named of a shared volume.
const SHARERS_SHOWN: usize = 5;
/// Number of copies that the page shows.
const COPIES_SHOWN: usize = 100;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let list = volume_list(context.state, &context.measured.volumes);
    let shown = list_page(&list.volumes, "/ui/volumes", context.query);
    let columns = [
        Text("Volume of"),
        Text("Paths"),
        Text("Host"),
        Text("Size"),
        Text("Used"),
        Text("State"),
        Text("Mirror"),
        Text("Backup"),
        Text("Actions"),
    ];
    let content = html! {
        (Masthead::named("Volumes"))
        (recoveries::section(context, context.state.volumes_with_data().map(AsRef::as_ref)))
        section data-key="volumes" {
            @if list.volumes.is_empty() {
                (empty("No volumes yet", html! {
                    "A volume keeps data when its task stops. " a href="/docs/volumes" { "How to add one" }
                }))
            } @else {
                (table(&columns, shown.items.iter().map(|volume| row(context, volume))))
                (shown.links)
            }
        }
        @if !context.measured.set_aside.is_empty() { (set_aside(context)) }
        p.command data-key="command" { code { "clusterctl volumes" } }
    };
    Page::new("Volumes", "app: job: agent:", content)
}

fn set_aside(context: &PageContext<'_>) -> Markup {
    let copies = &context.measured.set_aside;
    let columns = ["Copy of", "Host", "Used", "Last write", "State", "Actions"].map(Text);
    let rows = copies.iter().take(COPIES_SHOWN).map(|copy| copy_row(context, copy));
    html! {
        section data-key="copies" {
            h2 { "Set-aside copies" }
            (table(&columns, rows))
            @if copies.len() > COPIES_SHOWN { p.note { "The command below lists " (copies.len() - COPIES_SHOWN) " more." } }
        }
    }
}

pub(super) fn use_copy(context: &PageContext<'_>, copy: &SetAsideCopy) -> Action {
    let (state, id) = (context.state, copy.id());
    let claim = copy.volume.as_ref().and_then(|key| state.volumes.get(key));
    let replaced = match claim {
        Some(claim) => volume_names(state, &state.volume(claim).claims),
        None => copy.owner_name().to_owned(),
    };
    let host = state.host_of(&copy.agent);
    let effect = format!(
        "The tasks restart on {host}, with the copy. This data is replaced, and set aside: {replaced}."
    );
    let path = claim.map_or_else(|| copy.owner_name().to_owned(), |claim| claim.path());
    action_of("Use", effect, &[RecoveryStep::UseCopy(id)]).overriding_protection(state, &path)
}

fn copy_row(context: &PageContext<'_>, set_aside: &SetAsideCopy) -> TableRow {
    let copy = copy_info(context.state, set_aside);
    let id = &copy.id;
    let url = format!("/v1/volume-copies/{id}");
    let using =
        (copy.state != "incomplete" && copy.written_by.is_none()).then(|| use_copy(context, set_aside));
    let effect = format!(
        "Deletes the copy of {} on {}, with {} of data that was last written at {}.",
        copy.owner,
        copy.host,
        memory_of_bytes(copy.used_bytes),
        copy.written_at
    );
    let removal = Action::removal("Remove", &effect, url, "clusterctl volumes remove", id, None);
    let cells = vec![
        html! { (copy.owner) p.note { (id) } },
        html! { a href={ "/ui/agent/" (segment(&copy.agent_id)) } { (copy.host) } },
        html! { (memory_of_bytes(copy.used_bytes)) },
        age(copy.written_at, context.now),
        html! {
            (badge(if copy.expires_at.is_some() { "grey" } else { "orange" }, &copy.state))
            @if let Some(at) = copy.expires_at { p.note { "Deleted " (until(at, context.now)) } }
            @if !copy.paths.is_empty() { p.note { "A task's changes to " (copy.paths.join(", ")) } }
            @if copy.offered { p { "The volume has no usable data, and this is its newest copy." } }
            p.note { "Download: " code { "clusterctl volumes backup " (id) " FILE" } }
        },
        actions(context.principal, using.iter().chain([&removal])),
    ];
    TableRow { key: copy.id, cells }
}

/// Returns the claim of the volume with this `taskId`.
pub(super) fn claim_of<'a>(context: &PageContext<'a>, task_id: &str) -> Option<&'a VolumeClaim> {
    let task: TaskId = task_id.parse().ok()?;
    context.state.volumes.values().find(|claim| claim.task == task).map(AsRef::as_ref)
}

fn row(context: &PageContext<'_>, volume: &VolumeInfo) -> TableRow {
    let VolumeInfo { owner, task_id, .. } = volume;
    let claim = claim_of(context, task_id);
    let instance = claim.and_then(|claim| instance_of(context.state, claim));
    let link = if owner.starts_with('/') {
        format!("/ui/app{owner}")
    } else {
        format!("/ui/job/{}", segment(owner))
    };
    let cells = vec![
        match &volume.shared_by {
            None => {
                html! { a href=(link) { (owner) } @if let Some(instance) = instance { p.note { (instance) } } }
            }
            Some(apps) => html! {
                (owner) " " (badge("grey", "shared"))
                @for app in apps.iter().take(SHARERS_SHOWN) { p.note { a href={ "/ui/app" (app) } { (app) } } }
                @if apps.len() > SHARERS_SHOWN { p.note { "and " (apps.len() - SHARERS_SHOWN) " more" } }
            },
        },
        html! { (volume.container_paths.join(", ")) },
        html! { a href={ "/ui/agent/" (segment(&volume.agent_id)) } { (volume.host) } },
        html! { @if volume.shared_by.is_none() { (memory(volume.size)) } },
        html! { @if let Some(bytes) = volume.used_bytes { (memory_of_bytes(bytes)) } },
        state_of(context, volume),
        mirror_of(context, volume),
        html! { @if let Some(claim) = claim { (super::backups::last_backup(context, claim)) } },
        actions(
            context.principal,
            [
                action_for(volume).filter(|_| volume.transfer.is_some() || !is_away(context, volume)),
                mirror_action(context, volume),
                removal(volume),
            ]
            .iter()
            .flatten(),
        ),
    ];
    TableRow { key: task_id.clone(), cells }
}

fn state_of(context: &PageContext<'_>, volume: &VolumeInfo) -> Markup {
    let color = match &*volume.state {
        "used" => "green",
        "lost" => "red",
        _ => "orange",
    };
    html! {
        @if volume.state == "used" && is_away(context, volume) { (badge("red", "unavailable")) } @else { (badge(color, &volume.state)) }
        @if let Some(transfer) = &volume.transfer {
            p {
                (&*transfer.kind) @if let Some(host) = &transfer.to { " to " (host) }
                ": " (&*transfer.state) ", " (memory_of_bytes(transfer.sent_bytes)) " sent"
            }
        }
        @if let Some(host) = volume.previous_hosts.last() {
            p { "The earlier copy on " (host) " is set aside once the task is healthy." }
        }
        @if let Some(failure) = &volume.failure { p { (badge("orange", "warning")) " " (sentence(failure)) } }
    }
}

pub(super) fn mirror_of(context: &PageContext<'_>, volume: &VolumeInfo) -> Markup {
    let Some(mirror) = &volume.mirror else { return html! {} };
    html! {
        @if let Some(at) = mirror.taken_at { (age(at, context.now)) } @else { (badge("orange", "incomplete")) }
        @if let Some(host) = &mirror.host { p.note { "on " (host) @if mirror.automatic_failover { ", automatic failover" } } }
        @if let Some(failure) = &mirror.failure { p { (badge("orange", "warning")) " " (sentence(failure)) } }
    }
}

fn is_away(context: &PageContext<'_>, volume: &VolumeInfo) -> bool {
    evidence(context).is_away(context.state, &AgentId::new(volume.agent_id.as_str()))
}

pub(super) fn mirror_action(context: &PageContext<'_>, volume: &VolumeInfo) -> Option<Action> {
    let action = |label, effect: &str, method, verb: &str, option: &str| {
        let url = format!("/v1/volumes/{}/{verb}", segment(&volume.task_id));
        Action::new(
            label,
            effect,
            method,
            url,
            format!("clusterctl volumes {verb} {}{option}", volume.task_id),
        )
    };
    Some(match (&volume.mirror, &*volume.state) {
        _ if volume.transfer.is_some() || is_away(context, volume) => return None,
        (Some(_), _) => action(
            "Stop mirroring",
            &format!("The mirror of {} is set aside, and deleted after a day.", volume.owner),
            "DELETE",
            "mirror",
            " --off",
        ),
        (None, "used" | "idle") => {
            let every = ActionField::new(
                FieldTarget::Query,
                FieldInput::Count,
                "everySeconds",
                "Seconds between snapshots",
            );
            action(
                "Mirror",
                "Another machine keeps a copy. Each snapshot freezes the tasks briefly.",
                "PUT",
                "mirror",
                "",
            )
            .with(every.with_value(spec::app::MirrorPolicy::default().every_seconds).optional("--every"))
        }
        (None, _) => return None,
    })
}

/// Returns what deletes a shared volume that no app mounts. Other volumes go with their apps.
fn removal(volume: &VolumeInfo) -> Option<Action> {
    volume.shared_by.as_ref().filter(|apps| apps.is_empty())?;
    let effect = format!("Deletes the volume {} on {} with all its data.", volume.owner, volume.host);
    let url = format!("/v1/volumes/{}", segment(&volume.task_id));
    Some(Action::removal("Remove", &effect, url, "clusterctl volumes remove", &volume.owner, None))
}

fn action_for(volume: &VolumeInfo) -> Option<Action> {
    let (label, verb, effect) = match (&volume.transfer, &*volume.state) {
        (Some(_), _) => ("Cancel", "cancel", "The transfer stops, and the data stays as it is."),
        (None, "used" | "idle") => (
            "Move",
            "move",
            "The data is copied to another agent. The task is stopped briefly, and starts there.",
        ),
        (None, _) => return None,
    };
    let (url, command) = (
        format!("/v1/volumes/{}/{verb}", segment(&volume.task_id)),
        format!("clusterctl volumes {verb} {}", volume.task_id),
    );
    Some(Action::new(label, effect, "POST", url, command))
}
