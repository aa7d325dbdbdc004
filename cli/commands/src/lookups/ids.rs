//! Short ids: what tables print, and what verbs accept in place of a whole id. Names in URLs.

use anyhow::{Context, bail};
use api::FoundTasks;
use base::ids::{JobId, TaskId};
use client::{MasterClient, StatusCode, app_path};
use serde_json::Value;
use uuid::Uuid;

use super::deployments::running_deployments;
use super::jobs::{last_run, run_named, run_numbered, run_path};
use crate::connection::has_status;

/// Number of characters of a UUID that are printed.
const SHORT_CHARS: usize = 8;

/// Encodes a name for the path of a URL.
pub fn url_segment(name: &str) -> String {
    let encoded: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
    // With an encoded slash, which masters ignore at the end, nobody resolves the dots.
    if base::ids::is_only_dots(name) { encoded + "%2F" } else { encoded }
}

/// Returns the part of a task id that differs between the instances of an app; other texts as they are.
pub fn short_task(task: &str) -> String {
    task.parse::<TaskId>().map_or_else(|_| task.to_owned(), |task| short_uuid(&task.instance.uuid))
}

/// Returns the short id of a task, followed by its name if it is a member.
pub(crate) fn task_name(id: &str, member: Option<&str>) -> String {
    let id = short_task(id);
    match member {
        Some(member) => format!("{id} ({member})"),
        None => id,
    }
}

/// Returns the beginning of a deployment's id; other texts as they are.
pub fn short_deployment(id: &str) -> String {
    id.parse::<Uuid>().map_or_else(|_| id.to_owned(), |id| short_uuid(&id))
}

/// Returns the last part of an agent's id, which differs between the agents of a cluster: `S4`.
pub(crate) fn short_agent(id: &str) -> &str {
    id.rsplit_once('-').filter(|(_, number)| number.starts_with('S')).map_or(id, |(_, number)| number)
}

fn short_uuid(id: &Uuid) -> String {
    id.to_string().chars().take(SHORT_CHARS).collect()
}

/// Whether a text can be the beginning of a UUID.
pub fn is_short(text: &str) -> bool {
    (4..=36).contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

/// Returns the whole id of a task, which may be given in its short form.
pub async fn find_task(master: &MasterClient, id: &str) -> anyhow::Result<String> {
    if id.parse::<TaskId>().is_ok() {
        return Ok(id.to_owned());
    }
    let found = if is_short(id) { find_short(master, id).await? } else { None };
    found.with_context(|| format!("there is no task {id}; `clusterctl tasks` lists them"))
}

/// Returns the id of an app as it is, or the whole id of a task, which may be given in its short form.
pub(crate) async fn find_app_or_task(master: &MasterClient, id: &str) -> anyhow::Result<String> {
    if !is_short(id) || is_app(master, id).await? {
        return Ok(id.to_owned());
    }
    Ok(find_short(master, id).await?.unwrap_or_else(|| id.to_owned()))
}

/// Returns the id of the app, the task or the run that a user means. The id of a job stands for its last run, unless an app has the
/// same id.
pub(crate) async fn find_logged(master: &MasterClient, id: &str) -> anyhow::Result<String> {
    let id = find_app_or_task(master, id).await?;
    if id.starts_with(|first: char| first.is_ascii_digit())
        && let Some((run, Some(index))) = run_numbered(master, &id).await?
    {
        let api::RunDetails { tasks, .. } = master.get(&run_path(&run)).await?;
        let task = tasks.into_iter().rfind(|task| task.instance == Some(spec::job::index_name(index)));
        return task
            .map(|task| task.id)
            .ok_or_else(|| anyhow::anyhow!("{id} has not started, or its task is forgotten"));
    }
    let can_be_job = JobId::parse(&id).is_ok() && id.parse::<TaskId>().is_err();
    if !can_be_job || is_app(master, &id).await? {
        return Ok(id);
    }
    if let Some(run) = run_named(master, &id).await? {
        return Ok(run.to_string());
    }
    match last_run(master, &id).await {
        Err(error) if has_status(&error, StatusCode::FORBIDDEN) => {
            let is_number = id.parse::<slurm::values::SlurmId>().is_ok();
            anyhow::ensure!(
                !is_number,
                "your group has no job {id}; `clusterctl runs --since 7d` lists its last ones"
            );
            // The caller's request for the app gets the error that names it.
            Ok(id)
        }
        run => Ok(run?.unwrap_or(id)),
    }
}

/// Whether the client sees an app with this id. As an app's id, the id of a job or a task is outside of the group of a token.
async fn is_app(master: &MasterClient, id: &str) -> anyhow::Result<bool> {
    match master.get_optional::<Value>(&app_path(id)).await {
        Err(error) if error.has_status(StatusCode::FORBIDDEN) => Ok(false),
        app => Ok(app?.is_some()),
    }
}

async fn find_short(master: &MasterClient, short: &str) -> anyhow::Result<Option<String>> {
    let answer: FoundTasks = master.get(&format!("/v1/tasks/{short}")).await?;
    choose(short, answer.tasks.iter().map(String::as_str))
}

/// Returns the whole id of a deployment, which may be given in its short form.
pub(crate) async fn find_deployment(master: &MasterClient, id: &str) -> anyhow::Result<String> {
    if id.parse::<Uuid>().is_ok() {
        return Ok(id.to_owned());
    }
    let answer = running_deployments(master).await?;
    let ids = answer.iter().map(|one| one.id.as_str());
    let found = choose(id, ids.filter(|known| is_short(id) && known.starts_with(&id.to_ascii_lowercase())))?;
    found.with_context(|| format!("there is no deployment {id}; `clusterctl deployments` lists them"))
}

/// Returns the only id that a short id stands for.
fn choose<'a>(short: &str, ids: impl Iterator<Item = &'a str>) -> anyhow::Result<Option<String>> {
    match ids.collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [id] => Ok(Some(id.to_owned())),
        ref several => bail!("{short} is the beginning of several ids: {}", several.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_printed_short_if_they_are_ids() {
        let uuid = "0f4a3c5e-0000-0000-0000-000000000001";
        assert_eq!(short_task(&format!("shop_web.instance-{uuid}._app.3")), "0f4a3c5e");
        assert_eq!(
            (short_task("x\u{1b}"), short_deployment(uuid)),
            ("x\u{1b}".to_owned(), "0f4a3c5e".to_owned())
        );
        assert_eq!((short_agent(&format!("{uuid}-S4")), short_agent("node-7")), ("S4", "node-7"));
    }

    #[test]
    fn a_short_id_stands_for_one_id_only() {
        let chosen =
            |ids: &[&'static str]| choose("ab", ids.iter().copied()).map_err(|error| error.to_string());
        assert_eq!((chosen(&[]), chosen(&["abc"])), (Ok(None), Ok(Some("abc".to_owned()))));
        assert!(chosen(&["abc", "abd"]).unwrap_err().contains("abc, abd"));
        assert!(is_short("0f4a3c5e") && !is_short("web") && !is_short("/abcd") && !is_short("shop"));
    }
}
