//! The backups of a volume, an app or a group, to choose one and restore it.
//!
//! Only the repository knows them, and to ask it takes long. So the page is a frame, and its script loads the list from the leader
//! (`/ui/backup-list`): once, and again when the volumes have changed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use diagnosis::reasons::RecoveryStep;
use maud::{Markup, html};
use spec::backups::{BackupSnapshot, BackupSubject};
use state::{State, VolumeClaim, short_task};

use super::data_names::{instance_of, volume_names};
use super::recoveries::{action_of, after_switching_off, evidence};
use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{ROWS_MAX, TableRow, age, badge, empty, memory_of_bytes, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{backups_url, segment};

/// What the leader has found for a name.
#[derive(Clone, Debug)]
pub struct BackupCatalog {
    /// A group, an app, a job, a volume or the task of one, as `clusterctl backups` takes it.
    pub name: String,
    /// The volumes that a restore by this name replaces.
    pub volumes: Vec<Arc<VolumeClaim>>,
    /// All backups that the client may see, the oldest first.
    pub all: Vec<BackupSnapshot>,
    /// The ids of those that belong to the name.
    pub listed: BTreeSet<String>,
    /// The [origin](BackupSnapshot::origin) of this cluster's backups.
    pub origin: String,
}

/// Returns the frame for the backups of `name`.
pub(super) fn page(context: &PageContext<'_>, name: &str) -> Page {
    let instance = context.state.volumes.values().find(|claim| short_task(&claim.task) == name);
    let title = match instance {
        Some(claim) => {
            let instance = instance_of(context.state, claim).unwrap_or_default();
            format!("Backups of {}, {instance}", claim.key().owner_id())
        }
        None if name == "/" => "All backups".to_owned(),
        None => format!("Backups of {name}"),
    };
    let owner = instance.map(|claim| claim.key().owner_id().to_owned());
    let url = format!("/ui/backup-list?name={}", segment(&name));
    let content = html! {
        (Masthead { crumb: html! { a href="/ui/backups" { "Backups" } }, ..Masthead::named(&title) })
        section data-key="backups" aria-label="Backups" {
            div data-key=(list_key(context, name)) data-own data-load-once=(url) { p.quiet { "Reading the repository..." } }
        }
        p.command data-key="command" { code { "clusterctl backups list" @if name != "/" { " " (owner.as_deref().unwrap_or(name)) } } }
    };
    Page::new(title, "app: job: agent:", content)
}

/// Returns a text that changes when the list is out of date: a volume of the name has come, gone or moved, has a new backup, or its
/// machine has stopped responding.
fn list_key(context: &PageContext<'_>, name: &str) -> String {
    let mut hasher = DefaultHasher::new();
    let is_named =
        |claim: &VolumeClaim| claim.key().owner_id().starts_with(name) || short_task(&claim.task) == name;
    for (key, claim) in context.state.volumes.iter().filter(|(_, claim)| is_named(claim)) {
        let subject = BackupSubject::Volume(key.clone());
        let saved_at = context.state.backups.as_ref().and_then(|all| all.record(&subject).succeeded_at);
        let is_away = evidence(context).is_away(context.state, &claim.agent);
        (key.to_string(), claim.agent.as_str(), saved_at, is_away).hash(&mut hasher);
    }
    format!("{:x}", hasher.finish())
}

/// Returns the HTML of the list, the newest backup first.
pub fn backup_list(context: &PageContext<'_>, catalog: &BackupCatalog) -> String {
    let is_listed =
        |it: &&BackupSnapshot| catalog.listed.contains(&it.id) && it.subject < BackupSubject::Cluster;
    let listed = Vec::from_iter(catalog.all.iter().rev().filter(is_listed));
    if listed.is_empty() {
        return empty("No backups", html! { "The repository has none of " (catalog.name) "." }).into_string();
    }

    let columns = ["Time (UTC)", "Backup of", "Size", "ID", "Actions"].map(Text);
    let rows = listed.iter().take(ROWS_MAX).map(|backup| row(context, catalog, backup));
    let offered = match name_for_restore(context.state, catalog, &listed) {
        Some(name) => [restore_as_of(context, catalog, name, &listed), restore_elsewhere(catalog, name)],
        None => [None, None],
    };
    let list = html! {
        (actions(context.principal, offered.iter().flatten()))
        (table(&columns, rows))
        @if listed.len() > ROWS_MAX {
            p.note { "These are the newest " (ROWS_MAX) " of " (listed.len()) ". The list of one volume is shorter, and the command below has all." }
        }
    };
    list.into_string()
}

fn row(context: &PageContext<'_>, catalog: &BackupCatalog, backup: &BackupSnapshot) -> TableRow {
    let name = backup.subject.name();
    let time = backup.at.to_string();
    let cells = vec![
        html! { (time.get(..19).unwrap_or(&time).replace('T', " ")) p.note { (age(backup.at, context.now)) " ago" } },
        html! {
            a href={ "/ui/backups?name=" (segment(&name)) } { (name) }
            @if !backup.is_of_cluster(&catalog.origin) { " " (badge("orange", "other cluster")) }
            @if let Some(source) = source_of(context.state, backup) { p.note { (source) } }
        },
        html! { (memory_of_bytes(backup.bytes)) },
        html! { code { (short_id(backup)) } },
        restoration(context, catalog, backup),
    ];
    TableRow { key: backup.id.clone(), cells }
}

fn short_id(backup: &BackupSnapshot) -> String {
    format!("{:.8}", backup.id)
}

/// Tells the backups of one name apart by what they were made of.
fn source_of(state: &State, backup: &BackupSnapshot) -> Option<String> {
    let BackupSubject::Volume(key) = &backup.subject else { return Some("dump".to_owned()) };
    match state.volumes.get(key) {
        Some(claim) => instance_of(state, claim),
        None if key.shared_id().is_some() => Some("a removed volume".to_owned()),
        None => Some(format!("the removed instance {:.8}", key.member)),
    }
}

/// Returns the button that restores a backup, or says what has to happen first.
fn restoration(context: &PageContext<'_>, catalog: &BackupCatalog, backup: &BackupSnapshot) -> Markup {
    let (state, name) = (context.state, backup.subject.name());
    let BackupSubject::Volume(key) = &backup.subject else {
        return html! { p.note { code { "clusterctl backups restore " (short_id(backup)) " --dump --file dump" } } };
    };
    let has_name = |claim: &&Arc<VolumeClaim>| claim.key().owner_id() == name && !claim.is_released;
    let successors = || Vec::from_iter(state.volumes.values().filter(has_name));
    let chosen = Vec::from_iter(catalog.volumes.iter().filter(has_name));
    let candidates = match state.volumes.get(key) {
        Some(own) => vec![own],
        None if chosen.is_empty() => successors(),
        None => chosen,
    };

    let action = match candidates[..] {
        [claim] if state.is_of_member(claim) && successors().len() > 1 => {
            return html! { p.note { "The other members would overwrite it. " a href="/docs/members#save-and-recover-their-data" { "Load a dump" } "." } };
        }
        [claim] => restore_into(context, catalog, backup, claim),
        [] if key.shared_id().is_some() => {
            let step = RecoveryStep::Restore { names: vec![short_id(backup)], to: None };
            let effect =
                format!("Creates the volume {name} with the backup of {}. No data is replaced.", backup.at);
            action_of("Restore", effect, &[step]).overriding_protection(state, name)
        }
        [] => return html! { p.note { "Deploy " (name) " first, so that it has a volume." } },
        _ => {
            return html! {
                p.note {
                    "Choose the instance that gets it:"
                    @for claim in candidates { " " a href=(backups_url(claim)) { (instance_of(state, claim).unwrap_or_default()) } }
                }
            };
        }
    };
    actions(context.principal, [&action])
}

/// Returns the action that gives a volume this backup, and its connected volumes theirs of the same instant.
fn restore_into(
    context: &PageContext<'_>,
    catalog: &BackupCatalog,
    backup: &BackupSnapshot,
    claim: &VolumeClaim,
) -> Action {
    let state = context.state;
    let was_saved_with_it = |other: &VolumeClaim| {
        let is_of_instant = |it: &&BackupSnapshot| it.at == backup.at && it.origin == backup.origin;
        catalog.all.iter().filter(is_of_instant).any(|it| other.shared_id() == Some(it.subject.name()))
    };
    let mut together = state.connected_volumes(claim);
    together.retain(|other| was_saved_with_it(other));
    let backup_name = format!("the backup of {}", backup.at);

    if together.len() > 1 && claim.shared_id().is_some() && backup.origin == catalog.origin {
        let names = together.iter().filter_map(|other| other.shared_id()).map(str::to_owned).collect();
        let action = replacing(context, "Restore", &together, names, &backup_name);
        return with_option(action, "at", &backup.at.to_string());
    }
    let action = replacing(context, "Restore", &[claim], vec![short_id(backup)], &backup_name);
    if claim.shared_id().is_none() && backup.subject != BackupSubject::Volume(claim.key()) {
        return with_option(action, "into", &short_task(&claim.task));
    }
    action
}

/// Returns the action that restores `names`, and so replaces the data of `volumes`, of which there is at least one.
fn replacing(
    context: &PageContext<'_>,
    label: &str,
    volumes: &[&VolumeClaim],
    names: Vec<String>,
    backup_name: &str,
) -> Action {
    let (state, evidence) = (context.state, evidence(context));
    let away = volumes.iter().copied().find(|claim| evidence.is_away(state, &claim.agent));
    let claim = away.unwrap_or(volumes[0]);
    let steps = evidence.steps_to_restore(state, claim, names);

    let place = match steps.last() {
        Some(RecoveryStep::Restore { to: Some(agent), .. }) => format!(" on {}", state.host_of(agent)),
        _ => String::new(),
    };
    let replaced = volume_names(state, volumes.iter().copied());
    let effect = format!(
        "The tasks restart{place} with {backup_name}. This data is replaced, and set aside: {replaced}."
    );
    let action = action_of(label, effect, &steps).overriding_protection(state, &claim.path());
    if away.is_some() { after_switching_off(context, claim, action) } else { action }
}

/// Adds an option to the last command of a restore, and to its request.
fn with_option(action: Action, name: &str, value: &str) -> Action {
    let url = format!("{}&{name}={}", action.url, segment(&value));
    Action { url, command: format!("{} --{name} {value}", action.command), ..action }
}

/// Returns the name by which the masters find the listed backups. A new instance has none of its own, and those of its app are meant
/// only if they are of one earlier instance: otherwise a person has to pick one.
fn name_for_restore<'a>(
    state: &State,
    catalog: &'a BackupCatalog,
    listed: &[&'a BackupSnapshot],
) -> Option<&'a str> {
    let [claim] = &catalog.volumes[..] else { return Some(&catalog.name) };
    let own = BackupSubject::Volume(claim.key());
    if claim.shared_id().is_some() || listed.iter().any(|backup| backup.subject == own) {
        return Some(&catalog.name);
    }
    let instances = state.volumes.keys().filter(|key| key.owner_id() == own.name()).count();
    let subjects = listed.iter().map(|backup| &backup.subject);
    let earlier = BTreeSet::from_iter(subjects.filter(|subject| subject.kind() == "volume"));
    if instances > 1 || earlier.len() > 1 {
        return None;
    }
    earlier.first().copied().map(BackupSubject::name)
}

/// Returns the action that restores all that the name stands for as of a time, if one restore can do that.
fn restore_as_of(
    context: &PageContext<'_>,
    catalog: &BackupCatalog,
    name: &str,
    listed: &[&BackupSnapshot],
) -> Option<Action> {
    const LABEL: &str = "Restore as of a time";
    let state = context.state;
    let volumes = Vec::from_iter(catalog.volumes.iter().map(AsRef::<VolumeClaim>::as_ref));
    let is_shared =
        |it: &BackupSnapshot| matches!(&it.subject, BackupSubject::Volume(key) if key.shared_id().is_some());

    let action = if volumes.is_empty() {
        let is_gone = name != "/" && state.apps_below(name).next().is_none();
        if !is_gone || !listed.iter().any(|backup| is_shared(backup)) {
            return None;
        }
        let step = RecoveryStep::Restore { names: vec![name.to_owned()], to: None };
        let effect = format!(
            "Creates the shared volumes of {name} with their last backups up to this time. No data is replaced."
        );
        action_of(LABEL, effect, &[step]).overriding_protection(state, name)
    } else if volumes.len() == 1 || volumes.iter().all(|claim| claim.shared_id().is_some()) {
        replacing(context, LABEL, &volumes, vec![name.to_owned()], "the last backup up to this time")
    } else {
        return None;
    };
    Some(action.with(as_of()))
}

/// Returns the action that gives another volume a backup of the only one that the name stands for.
fn restore_elsewhere(catalog: &BackupCatalog, name: &str) -> Option<Action> {
    let [claim] = &catalog.volumes[..] else { return None };
    let effect = format!(
        "The data of the app or volume that you name is replaced, and set aside. {} stays as it is.",
        claim.key().owner_id()
    );
    let step = RecoveryStep::Restore { names: vec![name.to_owned()], to: None };
    let mut action = action_of("Restore into another volume", effect, &[step]);
    action.command += " --into {into}";
    let into = ActionField::new(
        FieldTarget::Query,
        FieldInput::Line("/staging/db_data"),
        "into",
        "Replace the data of",
    );
    Some(action.with(into).with(as_of()))
}

fn as_of() -> ActionField {
    let examples = FieldInput::Line("2d, 2026-01-31 or 2026-01-31 12:00");
    ActionField::new(FieldTarget::Query, examples, "at", "As of, in UTC").optional("--at")
}
