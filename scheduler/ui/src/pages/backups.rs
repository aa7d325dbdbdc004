//! The page of backups: their settings, and the last backup and the mirror of each volume.

use api::{BackupSettingsInfo, BackupSubjectInfo, UnsavedPlaceInfo, VolumeInfo};
use maud::{Markup, html};
use spec::backups::BackupSubject;
use state::VolumeClaim;
use views::json::backups::backup_status;
use views::json::volumes::volume_list;

use super::data_names::instance_of;
use super::volumes::{claim_of, mirror_of};
use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, buttons};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{
    ROWS_MAX, TableRow, age, badge, empty, list_page, memory_of_bytes, sentence, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{backups_url, segment};

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    if let Some(name) = context.query.get("name").filter(|name| !name.is_empty()) {
        return super::backup_list::page(context, name);
    }
    let status = backup_status(context.state);
    let volumes = volume_list(context.state, &context.measured.volumes).volumes;
    let shown = list_page(&status.subjects, "/ui/backups", context.query);
    let columns = ["Backup of", "Last success", "Size", "State", "Mirror", "Actions"].map(Text);
    let repository = context.state.backups.as_ref().map(|backups| &backups.settings.location);
    let offered = match (&status.settings, repository) {
        (Some(settings), _) => tools_for(settings),
        (None, Some(target)) => {
            let effect = format!("Backs up all data to {target} again, now and on a schedule.");
            vec![action("Enable", &effect, "enable", None).main(), targeting("Target")]
        }
        (None, None) => vec![targeting("Enable").main()],
    };
    let tools = html! {
        @if repository.is_some() { a.button href="/ui/backups?name=/" { "All backups" } }
        (buttons(context.principal, &offered))
    };
    let content = html! {
        (Masthead::named("Backups").with_tools(tools))
        (super::recoveries::section(context, context.state.volumes_with_data().map(AsRef::as_ref)))
        section data-key="backups" {
            @match (&status.settings, repository) {
                (Some(settings), _) => { (settings_of(context, settings)) }
                (None, Some(target)) => {
                    (empty("Backups are off", html! { "Those in " code { (target) } " are kept, and you can restore them." }))
                }
                (None, None) => {
                    (empty("Backups are off", html! {
                        code { "clusterctl backups enable TARGET" } " saves all data to a bucket or a directory. "
                        a href="/docs/backup" { "How it works" }
                    }))
                }
            }
            @if !status.subjects.is_empty() {
                (table(&columns, shown.items.iter().map(|subject| row(context, subject, &volumes))))
                (shown.links)
            }
        }
        (unsaved_places(&status.unsaved))
        p.command data-key="command" { code { "clusterctl backups" } }
    };
    Page::new("Backups", "app: job: agent:", content)
}

/// Lists the places with data that no backup has; nothing if there are none.
pub(super) fn unsaved_places<'a>(places: impl IntoIterator<Item = &'a UnsavedPlaceInfo>) -> Markup {
    let places = Vec::from_iter(places.into_iter().filter(|place| place.keeps_data));
    let rows = places.iter().take(ROWS_MAX).map(|it| TableRow {
        key: format!("{} {}", it.name, it.place),
        cells: vec![html! { (it.name) }, html! { code { (it.place) } }, sentence(&it.reason)],
    });
    html! {
        @if !places.is_empty() {
            section data-key="unsaved" aria-labelledby="unsaved" {
                h2 #unsaved { "Data without a backup" }
                (table(&["Of", "Place", "Why"].map(Text), rows))
                @if places.len() > ROWS_MAX { p.note { code { "clusterctl backups" } " lists all " (places.len()) "." } }
            }
        }
    }
}

fn settings_of(context: &PageContext<'_>, settings: &BackupSettingsInfo) -> Markup {
    html! {
        p data-key="settings" {
            "Backups go to " code { (settings.target) } " at " code { (settings.schedule) }
            @if let Some(at) = settings.next_at { ", next " (until(at, context.now)) }
            ". The last " (settings.keep_last) " are kept, and " (settings.keep_daily) " daily, " (settings.keep_weekly)
            " weekly and " (settings.keep_monthly) " monthly ones."
            @if settings.same_disk { " " (badge("orange", "warning")) " The target is on the same disk as volumes." }
        }
    }
}

fn row(context: &PageContext<'_>, subject: &BackupSubjectInfo, volumes: &[VolumeInfo]) -> TableRow {
    let color = match &*subject.state {
        "ok" => "green",
        "failed" => "red",
        "excluded" => "grey",
        _ => "orange",
    };
    let volume = volumes.iter().find(|volume| Some(&volume.task_id) == subject.task_id.as_ref());
    let claim = subject.task_id.as_ref().and_then(|task| claim_of(context, task));
    let instance = claim.and_then(|claim| instance_of(context.state, claim));
    let is_on = context.state.active_backups().is_some();
    let word = match &*subject.state {
        _ if !is_on => "off",
        "ok" => "OK",
        word => word,
    };
    let offered = if is_on { actions_for(subject) } else { Vec::new() };
    let cells = vec![
        match &*subject.kind {
            "cluster" => html! { "Cluster state" },
            "check" => html! { "Repository check" },
            "prune" => html! { "Pruning" },
            kind => {
                html! { (subject.name) p.note { (subject.host_path.as_deref().or(instance.as_deref()).unwrap_or(kind)) } }
            }
        },
        match claim {
            Some(claim) if context.state.backups.is_some() => last_backup(context, claim),
            _ => html! { @if let Some(at) = subject.succeeded_at { (age(at, context.now)) " ago" } },
        },
        html! { @if subject.bytes > 0 { (memory_of_bytes(subject.bytes)) } },
        html! { (badge(color, word)) @if let Some(failure) = &subject.failure { p { (sentence(failure)) } } },
        html! { @if let Some(volume) = volume { (mirror_of(context, volume)) } },
        html! {
            div.actions data-key="actions" {
                (buttons(context.principal, &offered))
                @if let (Some(claim), Some(_)) = (claim, &context.state.backups) { a.button href=(backups_url(claim)) { "Restore" } }
            }
        },
    ];
    TableRow { key: format!("{}:{}", subject.kind, subject.task_id.as_ref().unwrap_or(&subject.name)), cells }
}

/// Says when a volume was backed up last, or else an earlier one with its name, with a link to all of their backups.
pub(super) fn last_backup(context: &PageContext<'_>, claim: &VolumeClaim) -> Markup {
    let (state, key) = (context.state, claim.key());
    let Some(backups) = &state.backups else {
        return html! { "Off. " a href="/ui/backups" { "Set up backups" } };
    };
    let record = backups.record(&BackupSubject::Volume(key.clone()));
    let own = if state.has_only_empty_backup(claim) { None } else { record.succeeded_at };
    let is_of_removed = |subject: &BackupSubject| matches!(subject, BackupSubject::Volume(other) if other.owner == key.owner && !state.volumes.contains_key(other));
    let earlier = || {
        let removed = backups.records.iter().filter(|(subject, _)| is_of_removed(subject));
        let times = removed.filter_map(|(_, record)| record.succeeded_at);
        times.chain(backups.of_removed.get(key.owner_id()).copied()).max()
    };
    html! {
        a href=(backups_url(claim)) {
            @if let Some(at) = own { (age(at, context.now)) " ago" }
            @else if let Some(at) = earlier() { (age(at, context.now)) " ago, of an earlier volume" }
            @else { "None yet" }
        }
        @if backups.settings.is_off { p.note { "Backups are off" } }
        @else if state.is_excluded_from_backups(claim) { p.note { "Excluded" } }
    }
}

pub(super) fn action(label: &'static str, effect: &str, verb: &str, name: Option<&String>) -> Action {
    let query = name.map(|name| format!("?name={}", segment(name))).unwrap_or_default();
    let argument = name.map(|name| format!(" {name}")).unwrap_or_default();
    let command = format!("clusterctl backups {verb}{argument}");
    Action::new(label, effect, "POST", format!("/v1/backups/{verb}{query}"), command)
}

fn targeting(label: &'static str) -> Action {
    let field = |name, label: &str, example| {
        ActionField::new(FieldTarget::Body, FieldInput::Line(example), name, label)
    };
    let masked = |name, label: &str, example| {
        ActionField::new(FieldTarget::Body, FieldInput::Password(example), name, label)
    };
    let effect = "Backs up all data, now and on a schedule. Keep the password outside of the cluster: nothing can be \
                  restored without it.";
    let mut form = action(label, effect, "enable", None);
    form.command += " {target}";
    form.with(field("target", "Bucket or directory", "s3:https://HOST/BUCKET"))
        .with(masked("password", "Password", ""))
        .with(field("accessKeyId", "Access key ID", "for a bucket").optional(""))
        .with(masked("secretAccessKey", "Secret access key", "for a bucket").optional(""))
        .with(field("region", "Region", "the default").optional(""))
}

fn tools_for(settings: &BackupSettingsInfo) -> Vec<Action> {
    let keep = |name, label: &str, count: u32, option| {
        ActionField::new(FieldTarget::Body, FieldInput::Count, name, label).with_value(count).optional(option)
    };
    let cron = ActionField::new(
        FieldTarget::Body,
        FieldInput::Line("0 3 * * *"),
        "schedule",
        "Cron expression, in UTC",
    );
    let effect = format!(
        "The next pruning deletes all backups in {} that these numbers no longer keep.",
        settings.target
    );
    let mut schedule = action("Schedule", &effect, "enable", None)
        .with(cron.with_value(&settings.schedule))
        .with(keep("keepLast", "Keep the last", settings.keep_last, "--keep-last"))
        .with(keep("keepDaily", "Daily", settings.keep_daily, "--keep-daily"))
        .with(keep("keepWeekly", "Weekly", settings.keep_weekly, "--keep-weekly"))
        .with(keep("keepMonthly", "Monthly", settings.keep_monthly, "--keep-monthly"));
    schedule.command += " --schedule '{schedule}'";
    let disable = action(
        "Disable",
        "Stops making backups. Existing ones are kept, and can be restored.",
        "disable",
        None,
    );
    vec![schedule, targeting("Target"), disable]
}

fn actions_for(subject: &BackupSubjectInfo) -> Vec<Action> {
    let run = action("Back up", "Makes a backup now. Tasks are frozen briefly.", "run", Some(&subject.name));
    match (&*subject.kind, &*subject.state) {
        ("prune", _) | (_, "excluded" | "restoring") => Vec::new(),
        ("check", _) => {
            vec![action("Check", "Verifies the repository and a sample of its data.", "check", None)]
        }
        _ => vec![run],
    }
}
