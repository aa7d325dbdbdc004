//! The releases and the expiry of a group, as parts of other pages.

use api::{GroupReleaseInfo, ReleaseList, ReleaseOrigin};
use base::ids::GroupId;
use maud::{Markup, html};
use state::GroupRelease;
use views::json::releases::release_list;

use super::app::{listed, shortened};
use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableRow, age, badge, table, until};
use crate::route::group_url;

/// Lists what expires in a group, and its releases.
pub(super) fn of_group(context: &PageContext<'_>, group: &str) -> Markup {
    let Ok(id) = GroupId::parse(group) else { return html! {} };
    let ReleaseList { releases, expiries, .. } = release_list(context.state, &id, context.now);
    let stored = context.state.releases_of_group(&id).iter().rev();
    let rows = releases.iter().zip(stored).map(|(info, release)| row(context, &id, info, release));
    html! {
        @for expiry in &expiries {
            p data-key={ "expiry:" (expiry.group) } {
                (badge("orange", "expires")) " " a href=(group_url(&expiry.group)) { (expiry.group) }
                @match expiry.expires_at {
                    Some(end) => { " is deleted with its data " (until(end, context.now)) "." }
                    None => " stays until its expiry is renewed, because the cluster was restored.",
                }
            }
        }
        @if !releases.is_empty() {
            section data-key="releases" {
                h2 { "Releases" }
                (table(&["Release", "Deployed", "Author", "Commit", "Changes", "Actions"].map(Text), rows))
            }
        }
    }
}

/// Shows the verdict on the last change of an app or a project, if that has failed.
pub(super) fn failure(context: &PageContext<'_>, path: &str) -> Markup {
    let Some(outcome) =
        views::json::outcome::failed_release(context.state, path, context.measured, context.now)
    else {
        return html! {};
    };
    html! {
        @if let Some(failure) = &outcome.failure {
            section.attention data-key="outcome" data-result=(outcome.result) aria-labelledby="outcome" {
                h2 #outcome { @if outcome.result == "reverted" { "The last release was rolled back" } @else { "The last release has failed" } }
                p { a href={ "/ui/app" (failure.app) } { (failure.app) } ": " (failure.cause) }
                @if let Some(next) = &outcome.next { p.quiet { "Next: " code { (next) } } }
            }
        }
    }
}

fn row(
    context: &PageContext<'_>,
    group: &GroupId,
    info: &GroupReleaseInfo,
    release: &GroupRelease,
) -> TableRow {
    let cells = vec![
        html! {
            "#" (release.number)
            @if info.current { " " (badge("green", "current")) }
            @if info.rolled_back { " " (badge("grey", "rolled back")) }
            @if info.failed { " " (badge("red", "failed")) }
        },
        html! { span.quiet { (age(info.version, context.now)) " ago" } },
        html! { (info.origin.author()) },
        html! { @if let Some(commit) = info.origin.short_commit() { code { (commit) } } },
        html! { (release.note.message) p.quiet.note { (shortened(&info.changes(group.as_str()))) } },
        html! { @if !info.current { (rollback(context, "Roll back to this", group, release)) } },
    ];
    TableRow { key: release.number.to_string(), cells }
}

/// Says who has made a release, from what, and why.
pub(super) fn origin(release: &ReleaseOrigin) -> Markup {
    html! {
        p {
            "Release " (release.number) " by " (release.author())
            @if let Some(commit) = release.short_commit() { " from " code { (commit) } }
            @if let Some(message) = &release.message { ": " (message) }
        }
    }
}

/// Returns a button that sends the request of `clusterctl rollback`; nothing if the release was too large to keep.
pub(super) fn rollback(
    context: &PageContext<'_>,
    label: &'static str,
    group: &GroupId,
    release: &GroupRelease,
) -> Markup {
    let Some((put, removed)) = context.state.return_to(group, release) else { return html! {} };
    let rescaled = put.iter().map(|put| &put.app.0).filter_map(|app| {
        let now = context.state.app(&app.id)?.app.instances;
        let follows_load = app.autoscale.is_some() || app.per_agent;
        (now != app.instances && !follows_load)
            .then(|| format!(" {} goes from {now} to {} tasks.", app.id, app.instances))
    });
    let rescaled = String::from_iter(rescaled);
    let number = release.number;
    let removal =
        if removed.is_empty() { String::new() } else { format!(", and removes {}", listed(removed.iter())) };
    let effect = format!(
        "Redeploys release {number} with its images, secrets and jobs{removal}.{rescaled} No data is rolled back or deleted, and routes keep \
         their passwords."
    );
    let url = format!("/v1/releases{group}?to={number}&force=true");
    Action::new(label, effect, "POST", url, format!("clusterctl rollback {group} {number}"))
        .render(context.principal)
}
