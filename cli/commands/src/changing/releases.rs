//! Releases: what a deployment says about itself, and `versions` and `rollback` for a whole group.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use api::{
    DeploymentResult, ExpiryInfo, GroupRollback, ReleaseEffects, ReleaseList, ReleaseOrigin, ReleasePlan,
};
use base::time::Timestamp;
use client::{MasterClient, Method};
use serde_json::json;

use super::plan;
use super::wait::{AcceptedChange, ServiceLines, wait_for_services};
use crate::args::{Output, ReleaseArgs, WaitArgs};
use crate::host::git;
use crate::lookups::ids::url_segment;
use crate::output::listing::{Listing, parse};
use crate::output::table::{age, in_one_unit, print_json, table, text};
use crate::output::terminal;

/// Returns the parameters, from a leading `&` on, that make a change a release of the file or directory `source`.
pub fn query(args: &ReleaseArgs, source: Option<&Path>) -> String {
    let source = source.and_then(|source| std::path::absolute(source).ok());
    query_of_commit(args, source.and_then(|source| git::head(source.ancestors().find(|path| path.is_dir())?)))
}

/// Like [`query`], for a commit and whether the sources differ from it.
pub(crate) fn query_of_commit(args: &ReleaseArgs, commit: Option<(String, bool)>) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("release", args.message.as_deref().unwrap_or_default());
    let user = ["GITHUB_ACTOR", "GITLAB_USER_LOGIN", "SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok());
    query.extend_pairs(user.map(|user| ("user", user)));
    if let Some((commit, is_dirty)) = commit {
        query.append_pair("commit", &commit).append_pair("dirty", &is_dirty.to_string());
    }
    format!("&{}", query.finish())
}

fn releases_path(group: &str) -> String {
    format!("/v1/releases/{}", url_segment(group.trim_matches('/')))
}

/// Returns the releases and expiries of a group, as an addition to other output: none if the masters do not answer or know them.
pub async fn known(master: &MasterClient, group: &str) -> ReleaseList {
    client::from_json(&master.text_now(&releases_path(group)).await.unwrap_or_default()).unwrap_or_default()
}

/// Like [`known`], for a change that depends on the answer.
pub async fn read(master: &MasterClient, group: &str) -> anyhow::Result<ReleaseList> {
    Ok(master.get_optional(&releases_path(group)).await?.unwrap_or_default())
}

/// Adds to a table when the groups in and around `group` expire, and whether it is protected.
pub(crate) async fn with_expiries(master: &MasterClient, group: &str, mut listing: Listing) -> Listing {
    if let Listing::Lines(lines) = &mut listing {
        let ReleaseList { expiries, protected, .. } = known(master, group).await;
        lines.extend(expiries.iter().map(|expiry| expiry_line(expiry, master.now())));
        lines.extend(protected.map(|group| format!("{group} is protected")));
    }
    listing
}

pub(crate) fn expiry_line(expiry: &ExpiryInfo, now: Timestamp) -> String {
    let group = &expiry.group;
    match expiry.expires_at {
        Some(end) => format!(
            "{group} expires in {}, at {end}: its data is then deleted",
            // The unit is rounded down, and 3d must not read as 2d a moment later.
            in_one_unit(end.millis_since(now) * 101 / 100)
        ),
        None => format!(
            "{group} does not expire until the next `compose up --expires`, because the cluster was restored"
        ),
    }
}

/// Says who has made a release, from what, and why.
pub fn origin(release: &ReleaseOrigin) -> String {
    let commit = release.short_commit().map(|commit| format!(" from {commit}")).unwrap_or_default();
    let message = release.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    let author = match release.author().as_str() {
        // What the masters record in a cluster without tokens.
        "no token" => String::new(),
        author => format!(" by {author}"),
    };
    format!("release {}{author}{commit}{message}", release.number)
}

/// Lists the releases of a group.
pub async fn list(master: &MasterClient, output: Output, group: &str) -> anyhow::Result<Listing> {
    let answer = master.get(&releases_path(group)).await?;
    let now = master.now();
    Listing::of(output, answer, |ReleaseList { group, releases, expiries, .. }| {
        let mut rows = table(&["RELEASE", "AGE", "BY", "COMMIT", "STATE", "CHANGED"]);
        for release in releases {
            let state = [
                release.current.then_some("current"),
                release.failed.then_some("failed"),
                release.rolled_back.then_some("rolled back"),
            ];
            rows.add_row([
                release.origin.number.to_string(),
                age(release.version, now),
                release.origin.author(),
                text(release.origin.short_commit()),
                state.into_iter().flatten().collect::<Vec<_>>().join(", "),
                release.changes(&group),
            ]);
            rows.add_note(&release.origin.message.unwrap_or_default());
        }
        let mut lines = rows
            .lines(&[1], &format!("{group} has no releases: `compose up`, `deploy` and `apply` make them"));
        lines.extend(expiries.iter().map(|expiry| expiry_line(expiry, now)));
        lines
    })
}

/// Returns a group to a release and waits for that, or only prints what that would change.
pub async fn roll_back(
    master: &MasterClient,
    output: Output,
    group: &str,
    release: Option<String>,
    only_plans: bool,
    wait: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    let to =
        |release: Option<String>| release.map(|it| format!("&to={}", url_segment(&it))).unwrap_or_default();
    // A release describes the whole group, so it supersedes any deployment of it.
    let path = format!(
        "/v1/plan/rollback/{}?force=true{}",
        url_segment(group.trim_matches('/')),
        to(release.clone())
    );
    let ask = async || Ok(master.call(Method::POST, &path, None).await?);
    let planned = match plan::despite_protection(master, only_plans, ask).await {
        // The rollback itself says if a release is missing.
        Err(error) if crate::lookups::apps::is_missing(&error) && !only_plans => json!({}),
        planned => planned?,
    };
    let ReleasePlan { release: number, effects, .. } = parse(&planned)?;
    if only_plans {
        let commits = commits_of_rollback(&known(master, group).await, number).unwrap_or_default();
        terminal::print_error(&format!("{group} would roll back to release {}{commits}", text(number)));
        Listing::of(output, planned, |plan| plan::lines(&plan))?.print()?;
        print_effects_of_rollback(effects, true);
        return Ok(ExitCode::SUCCESS);
    }
    if !effects.changed_secrets.is_empty() {
        let names = effects.changed_secrets.join(", ");
        let question = format!(
            "These secrets return to their earlier values, also for later releases: {names}. Go on? [y/N]"
        );
        anyhow::ensure!(crate::output::question::confirm(&question).await?, "nothing was changed");
    }

    let to = to(number.map(|number| number.to_string()).or(release));
    let path = format!("{}?force=true{to}{}", releases_path(group), query(&ReleaseArgs::default(), None));
    let GroupRollback { version, deployment_id, release, apps, removed } =
        master.call(Method::POST, &path, None).await?;
    terminal::print_error(&format!("{group} rolls back to release {release}; no data is rolled back"));
    removed.iter().for_each(|app| terminal::print_error(&format!("{app} was added since, and is removed")));
    print_effects_of_rollback(effects, false);
    let answer = DeploymentResult { version, deployment_id };
    let change =
        AcceptedChange::of_many(&answer, group.to_owned(), apps, removed).of_project(group, Duration::ZERO);

    let lines = ServiceLines::new(change.apps.iter().map(|id| (&**id, id.rsplit('/').next().unwrap_or(id))));
    let report = wait_for_services(master, change, lines, wait, 0).await?;
    if output == Output::Json {
        print_json(&report.json())?;
    }
    warn_of_later_variables(master, group, &known(master, group).await, release).await;
    Ok(if report.has_succeeded() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Says from which commit to which a rollback leads, if both releases have one.
fn commits_of_rollback(list: &ReleaseList, number: Option<u64>) -> Option<String> {
    let origins = || list.releases.iter().map(|release| &release.origin);
    let from = list.releases.iter().find(|release| !release.implicit)?.origin.commit.as_ref()?;
    let to = origins().find(|origin| Some(origin.number) == number)?.commit.as_ref()?;
    Some(format!(", from the commit {from:.10} to {to:.10}"))
}

/// A rollback leaves the project's variables, so the next `up` would deploy a bad value again.
async fn warn_of_later_variables(master: &MasterClient, group: &str, list: &ReleaseList, number: u64) {
    let Some(release) = list.releases.iter().find(|release| release.origin.number == number) else { return };
    let Ok(project) = master.get::<api::ProjectInfo>(&format!("/v1/projects{}", list.group)).await else {
        return;
    };

    let later = project.variables.iter().filter(|variable| variable.changed_at > Some(release.version));
    let names = Vec::from_iter(later.map(|variable| &*variable.name));
    if !names.is_empty() {
        terminal::print_error(&format!(
            "these variables of {group} were set after release {number}, and the next `up` deploys their new values again: {}",
            names.join(", ")
        ));
    }
}

fn print_effects_of_rollback(mut effects: ReleaseEffects, only_plans: bool) {
    let returns = if only_plans { "would return" } else { "returns" };
    for name in std::mem::take(&mut effects.changed_secrets) {
        terminal::print_error(&format!("the secret {name} {returns} to its earlier value"));
    }
    print_effects(&effects, only_plans);
}

/// Prints what changes besides the apps.
pub(crate) fn print_effects(effects: &ReleaseEffects, only_plans: bool) {
    let is = if only_plans { "would be" } else { "is" };
    let lists = [
        ("secret", &effects.created_secrets, "created"),
        ("secret", &effects.changed_secrets, "changed"),
        ("image", &effects.changed_images, "replaced"),
        ("job", &effects.changed_jobs, "changed"),
        ("job", &effects.removed_jobs, "removed"),
        (
            "data of the members of",
            &effects.removed_members,
            "set aside. A service with another name starts empty",
        ),
        ("route", &effects.added_routes, "added"),
        ("route", &effects.removed_routes, "removed"),
        (
            "password of",
            &effects.kept_passwords,
            "kept, although that release had none; --override-protection removes it",
        ),
    ];
    for (kind, names, what) in lists {
        names.iter().for_each(|name| terminal::print_error(&format!("the {kind} {name} {is} {what}")));
    }
}
