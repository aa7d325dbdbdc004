//! Whether the data of a project would survive the loss of its machine: the mirror and the backup of each volume.

use base::ids::{GroupId, JobId};
use diagnosis::problems::{Problem, ProblemCause};
use maud::{Markup, html};
use spec::backups::BackupSubject;
use state::VolumeClaim;
use views::json::backups::{backup_status, subject_info};
use views::json::volumes::{VolumeMeasurement, volume_info};

use crate::context::PageContext;
use crate::parts::action::actions;
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{ROWS_MAX, TableRow, age, badge, table};
use crate::route::agent_url;

/// How well a volume is protected, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Protection {
    Unprotected,
    /// It has a copy, but its mirror or its backup has a problem.
    AtRisk,
    /// A mirror also copies an accidental deletion.
    MirrorOnly,
    /// The writes since the last backup would be lost.
    BackupOnly,
    Protected,
}

impl Protection {
    fn of(has_mirror: bool, has_backup: bool, has_problem: bool) -> Self {
        match (has_mirror, has_backup) {
            (false, false) => Self::Unprotected,
            _ if has_problem => Self::AtRisk,
            (true, false) => Self::MirrorOnly,
            (false, true) => Self::BackupOnly,
            (true, true) => Self::Protected,
        }
    }

    fn badge(self) -> Markup {
        match self {
            Self::Unprotected => badge("orange", "no copy"),
            Self::AtRisk => badge("orange", "at risk"),
            Self::MirrorOnly => badge("blue", "mirror only"),
            Self::BackupOnly => badge("blue", "backup only"),
            Self::Protected => badge("green", "mirror and backup"),
        }
    }
}

/// Lists the volumes of a group, the least protected first.
pub(super) fn section(context: &PageContext<'_>, group: &GroupId, problems: &[Problem]) -> Markup {
    let claims = context.state.volumes_with_data().filter(|claim| claim.key().is_in(group));
    let mut rows: Vec<_> = claims.map(|claim| row(context, claim, problems)).collect();
    rows.sort_by_key(|(protection, _)| *protection);
    let total = rows.len();
    let columns = ["Volume", "Protection", "Host", "Mirror", "Backup", "Actions"].map(Text);
    let mut unsaved = backup_status(context.state).unsaved;
    let job_path = |name: &str| JobId::parse(name).map(|job| job.path());
    unsaved
        .retain(|it| group.contains(&it.name) || job_path(&it.name).is_ok_and(|path| group.contains(&path)));
    html! {
        section data-key="data" aria-labelledby="data" {
            h2 #data { "Data" }
            @if total == 0 { p.quiet { "No volumes with data." } }
            @else { (table(&columns, rows.into_iter().take(ROWS_MAX).map(|(_, row)| row))) }
            @if total > ROWS_MAX { p { a href="/ui/volumes" { "All volumes" } } }
        }
        (super::backups::unsaved_places(&unsaved))
    }
}

fn row(context: &PageContext<'_>, claim: &VolumeClaim, problems: &[Problem]) -> (Protection, TableRow) {
    let volume = volume_info(context.state, claim, VolumeMeasurement::default());
    let backup = subject_info(context.state, &BackupSubject::Volume(claim.key()));
    let is_same_disk = context.state.backups.as_ref().is_some_and(|backups| backups.settings.is_same_disk);
    let has_problem = problems.iter().any(|problem| {
        problem.name == backup.name
            && matches!(
                problem.cause,
                ProblemCause::Mirror | ProblemCause::DataAway | ProblemCause::Backup | ProblemCause::Restore
            )
    });
    let mirror = volume.mirror.as_ref().and_then(|mirror| mirror.taken_at.zip(mirror.host.as_ref()));
    let has_mirror = mirror.is_some() && !context.state.is_bare_anchor(claim);
    let has_backup = backup.succeeded_at.is_some() && !is_same_disk;
    let protection = Protection::of(has_mirror, has_backup, has_problem || volume.state == "lost");
    let cells = vec![
        html! { (volume.owner) @if let Some(instance) = super::data_names::instance_of(context.state, claim) { p.note { (instance) } } },
        protection.badge(),
        html! { a href=(agent_url(&claim.agent)) { (volume.host) } },
        match mirror {
            Some((at, host)) => html! { (age(at, context.now)) " ago on " (host) },
            None => html! { @if volume.mirror.is_some() { "Pending" } @else { "Off" } },
        },
        html! {
            (super::backups::last_backup(context, claim))
            @if is_same_disk { p.quiet.note { "On the same disk as volumes" } }
        },
        // "Stop mirroring" must not be the only button beside a volume at risk.
        actions(
            context.principal,
            &super::volumes::mirror_action(context, &volume).filter(|action| action.method != "DELETE"),
        ),
    ];
    (protection, TableRow { key: volume.task_id, cells })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_protected_only_with_a_working_mirror_and_backup() {
        assert_eq!(Protection::of(true, true, false), Protection::Protected);
        assert_eq!(Protection::of(true, true, true), Protection::AtRisk);
        assert_eq!(Protection::of(false, true, false), Protection::BackupOnly);
        assert_eq!(Protection::of(false, false, true), Protection::Unprotected);
    }
}
