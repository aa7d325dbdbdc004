//! The page of backups: their settings, and the last backup and the mirror of each volume.

use api::{BackupSettingsInfo, BackupSubjectInfo, VolumeInfo};
use maud::{Markup, html};
use views::json::backups::backup_status;
use views::json::volumes::volume_list;

use super::volumes::mirror_of;
use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions, buttons};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{
    TableRow, age, badge, empty, list_page, memory_of_bytes, sentence, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let status = backup_status(context.state);
    let volumes = volume_list(context.state, &context.measured.volumes).volumes;
    let shown = list_page(&status.subjects, "/ui/backups", context.query);
    let columns = ["Backup of", "Last success", "Size", "State", "Mirror", "Actions"].map(Text);
    let tools = status.settings.as_ref().map_or_else(|| vec![targeting("Enable").main()], tools_for);
    let content = html! {
        (Masthead::named("Backups").with_tools(buttons(context.principal, &tools)))
        section data-key="backups" {
            @match &status.settings {
                Some(settings) => { (settings_of(context, settings)) }
                None => {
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
        p.command data-key="command" { code { "clusterctl backups" } }
    };
    Page::new("Backups", "app: job: agent:", content)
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
    let cells = vec![
        match &*subject.kind {
            "cluster" => html! { "Cluster state" },
            "check" => html! { "Repository check" },
            "prune" => html! { "Pruning" },
            kind => html! { (subject.name) p.note { (kind) } },
        },
        html! { @if let Some(at) = subject.succeeded_at { (age(at, context.now)) } },
        html! { @if subject.bytes > 0 { (memory_of_bytes(subject.bytes)) } },
        html! { (badge(color, if subject.state == "ok" { "OK" } else { &subject.state })) @if let Some(failure) = &subject.failure { p { (sentence(failure)) } } },
        html! { @if let Some(volume) = volume { (mirror_of(context, volume)) } },
        html! { @if context.state.backups.is_some() { (actions(context.principal, &actions_for(subject))) } },
    ];
    TableRow { key: format!("{}:{}", subject.kind, subject.task_id.as_ref().unwrap_or(&subject.name)), cells }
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
    let effect = "Backs up all data, now and on a schedule. Keep the password outside of the cluster: nothing can be \
                  restored without it.";
    let mut form = action(label, effect, "enable", None);
    form.command += " {target}";
    form.with(field("target", "Bucket or directory", "s3:https://HOST/BUCKET"))
        .with(field("password", "Password", ""))
        .with(field("accessKeyId", "Access key ID", "for a bucket").optional(""))
        .with(field("secretAccessKey", "Secret access key", "for a bucket").optional(""))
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
    let mut schedule =
        action("Schedule", "The next pruning deletes the backups that are no longer kept.", "enable", None)
            .with(cron.with_value(&settings.schedule))
            .with(keep("keepLast", "Keep the last", settings.keep_last, "--keep-last"))
            .with(keep("keepDaily", "Daily", settings.keep_daily, "--keep-daily"))
            .with(keep("keepWeekly", "Weekly", settings.keep_weekly, "--keep-weekly"))
            .with(keep("keepMonthly", "Monthly", settings.keep_monthly, "--keep-monthly"));
    schedule.command += " --schedule '{schedule}'";
    let disable = action("Disable", "Stops all backups. Existing backups are kept.", "disable", None);
    vec![restoration(None), schedule, targeting("Target"), disable]
}

/// Without `volume` it asks for a name, since a deleted volume has no row.
fn restoration(volume: Option<&String>) -> Action {
    let field = |name, label: &str, example| {
        ActionField::new(FieldTarget::Query, FieldInput::Line(example), name, label)
    };
    let effect = "The tasks restart with the last backup up to this time. Their current data is set aside.";
    let mut form = action("Restore", effect, "restore", volume);
    if volume.is_none() {
        form.command += " {name}";
        form.fields.push(field("name", "App, volume or backup", "/shop/db"));
    }
    form.with(field("at", "As of", "2026-01-31T12:00:00Z").optional("--at"))
        .with(field("into", "Into", "the same volume").optional("--into"))
}

fn actions_for(subject: &BackupSubjectInfo) -> Vec<Action> {
    let run = action("Back up", "Makes a backup now. Tasks are frozen briefly.", "run", Some(&subject.name));
    match (&*subject.kind, &*subject.state) {
        ("prune", _) | (_, "excluded" | "restoring") => Vec::new(),
        ("check", _) => {
            vec![action("Check", "Verifies the repository and a sample of its data.", "check", None)]
        }

        ("volume", _) if subject.succeeded_at.is_some() => {
            vec![run, restoration(subject.task_id.as_ref())]
        }
        _ => vec![run],
    }
}
