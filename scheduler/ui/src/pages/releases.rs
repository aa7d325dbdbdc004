//! The releases and the expiry of a group, as parts of other pages.

use api::{ReleaseList, ReleaseOrigin};
use base::ids::GroupId;
use maud::{Markup, html};
use views::json::releases::release_list;

use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::{age, badge, until};
use crate::route::group_url;

/// Lists what expires in a group, and its releases.
pub(super) fn of_group(context: &PageContext<'_>, group: &str) -> Markup {
    let list = GroupId::parse(group).map(|group| release_list(context.state, &group, context.now));
    let ReleaseList { releases, expiries, .. } = list.unwrap_or_default();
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
                ul.versions {
                    @for release in &releases {
                        li data-key=(release.origin.number) {
                            (age(release.version, context.now)) " ago " span.quiet { (release.changes(group)) } " "
                            @if release.current { (badge("green", "current")) " " }
                            @if release.failed { (badge("red", "failed")) }
                            (origin(&release.origin))
                            @if !release.current { div.actions { (rollback(group, release.origin.number).render(context.principal)) } }
                        }
                    }
                }
            }
        }
    }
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

fn rollback(group: &str, number: u64) -> Action {
    Action::new(
        "Roll back to this",
        format!(
            "Deploys all apps of release {number} again, and removes those added since. Volumes and secrets stay as they are."
        ),
        "POST",
        format!("/v1/releases{group}?to={number}&force=true"),
        format!("clusterctl rollback {group} {number}"),
    )
}
