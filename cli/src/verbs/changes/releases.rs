//! Releases: what a deployment says about itself, and `versions` and `rollback` for a whole group.

use std::path::Path;
use std::process::ExitCode;

use api::{DeploymentResult, ExpiryInfo, GroupRollback, ReleaseList, ReleaseOrigin};
use base::time::Timestamp;
use client::{MasterClient, Method};

use crate::args::{Output, ReleaseArgs, WaitArgs};
use crate::host::git;
use crate::output::table::{age, in_one_unit, table, text};
use crate::output::terminal;
use crate::verbs::ids::url_segment;
use crate::verbs::listing::Listing;
use crate::verbs::wait::{AcceptedChange, wait_for_deployment};

/// Returns the parameters, from a leading `&` on, that make a change a release of the file or directory `source`.
pub fn query(args: &ReleaseArgs, source: Option<&Path>) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("release", args.message.as_deref().unwrap_or_default());
    let user = ["GITHUB_ACTOR", "GITLAB_USER_LOGIN", "SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok());
    query.extend_pairs(user.map(|user| ("user", user)));
    let source = source.and_then(|source| std::path::absolute(source).ok());
    if let Some((commit, is_dirty)) =
        source.and_then(|source| git::head(source.ancestors().find(|path| path.is_dir())?))
    {
        query.append_pair("commit", &commit).append_pair("dirty", &is_dirty.to_string());
    }
    format!("&{}", query.finish())
}

fn releases_path(group: &str) -> String {
    format!("/v1/releases/{}", url_segment(group.trim_matches('/')))
}

/// Returns the releases and expiries of a group, as an addition to other output: none if the masters do not answer or know them.
pub async fn known(master: &MasterClient, group: &str) -> ReleaseList {
    serde_json::from_str(&master.text_now(&releases_path(group)).await.unwrap_or_default())
        .unwrap_or_default()
}

/// Adds to a table when the groups in and around `group` expire.
pub async fn with_expiries(master: &MasterClient, group: &str, mut listing: Listing) -> Listing {
    if let Listing::Lines(lines) = &mut listing {
        lines.extend(
            known(master, group).await.expiries.iter().map(|expiry| expiry_line(expiry, master.now())),
        );
    }
    listing
}

pub fn expiry_line(expiry: &ExpiryInfo, now: Timestamp) -> String {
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
    Listing::of(output, answer, |ReleaseList { group, releases, expiries }| {
        let mut rows = table(&["RELEASE", "AGE", "BY", "COMMIT", "STATE", "CHANGED"]);
        for release in releases {
            let state = [release.current.then_some("current"), release.failed.then_some("failed")];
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

/// Returns a group to a release, and waits until that runs.
pub async fn roll_back(
    master: &MasterClient,
    output: Output,
    group: &str,
    release: Option<String>,
    wait: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    let to = release.map(|release| format!("&to={}", url_segment(&release))).unwrap_or_default();
    // A release describes the whole group, so it supersedes any deployment of it.
    let path = format!("{}?force=true{to}{}", releases_path(group), query(&ReleaseArgs::default(), None));
    let GroupRollback { version, deployment_id, release, apps, removed } =
        master.call(Method::POST, &path, None).await?;
    terminal::print_error(&format!(
        "{group} rolls back to release {release}; volumes, writable folders and secrets stay as they are"
    ));
    removed.iter().for_each(|app| terminal::print_error(&format!("{app} was added since, and is removed")));
    let answer = DeploymentResult { version, deployment_id };
    wait_for_deployment(
        master,
        output,
        AcceptedChange::of_many(&answer, group.to_owned(), apps, removed),
        wait,
        0,
    )
    .await
}
