//! The addresses of the web UI, and functions that build them. An app id is the rest of its path, so that it may contain
//! any name.

use std::fmt::Display;

use base::ids::{AgentId, AppId, JobId, TaskId};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use state::{VolumeClaim, short_task};

/// Characters of a path segment that are encoded.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A page. Ids are not validated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum PageRoute {
    Overview,
    Apps,
    App(String),
    /// A Compose project, by its group.
    Project(String),
    /// The logs of all tasks of an app.
    Logs(String),
    LogSearch,
    Task(String),
    /// The editor: of an app, or of a new one.
    EditApp(Option<String>),
    Jobs,
    Job(String),
    EditJob(Option<String>),
    Queue,
    Routes,
    /// What the load balancer has served.
    Requests,
    Volumes,
    /// The backups and mirrors.
    Backups,
    Secrets,
    Quotas,
    /// The active runs, and CPU and GPU hours.
    Accounting,
    Tokens,
    Machines,
    Agents,
    Agent(String),
    Map,
    Network,
    Masters,
    Events,
    Alerts,
    /// The timeline of an app or a group.
    Timeline(String),
    Unknown,
}

impl PageRoute {
    /// Parses the path after `/ui`, already decoded.
    pub fn parse(path: &str) -> Self {
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let text = |segment: &str| segment.to_owned();
        let app = |segments: &[&str]| format!("/{}", segments.join("/"));
        match *segments {
            [] => Self::Overview,
            ["apps"] => Self::Apps,
            ["app", ref id @ ..] if !id.is_empty() => Self::App(app(id)),
            ["logs", ref id @ ..] if !id.is_empty() => Self::Logs(app(id)),
            ["project", name] => Self::Project(app(&[name])),
            ["log-search"] => Self::LogSearch,
            ["task", id] => Self::Task(text(id)),
            ["new-app"] => Self::EditApp(None),
            ["edit-app", ref id @ ..] if !id.is_empty() => Self::EditApp(Some(app(id))),
            ["jobs"] => Self::Jobs,
            ["job", id] => Self::Job(text(id)),
            ["new-job"] => Self::EditJob(None),
            ["edit-job", id] => Self::EditJob(Some(text(id))),
            ["queue"] => Self::Queue,
            ["routes"] => Self::Routes,
            ["requests"] => Self::Requests,
            ["backups"] => Self::Backups,
            ["volumes"] => Self::Volumes,
            ["secrets"] => Self::Secrets,
            ["quotas"] => Self::Quotas,
            ["accounting"] => Self::Accounting,
            ["alerts"] => Self::Alerts,
            ["timeline", ref path @ ..] => Self::Timeline(app(path)),
            ["tokens"] => Self::Tokens,
            ["machines"] => Self::Machines,
            ["agents"] => Self::Agents,
            ["agent", id] => Self::Agent(text(id)),
            ["map"] => Self::Map,
            ["network"] => Self::Network,
            ["masters"] => Self::Masters,
            ["events"] => Self::Events,
            _ => Self::Unknown,
        }
    }
}

/// Encodes an id as one segment of a path.
pub(super) fn segment(id: &impl Display) -> String {
    let encoded = utf8_percent_encode(&id.to_string(), ENCODED).to_string();
    // With an encoded slash, which masters ignore at the end, the browser doesn't resolve the dots.
    if base::ids::is_only_dots(&encoded) { encoded + "%2F" } else { encoded }
}

/// Returns the page of an app.
pub(super) fn app_url(id: &AppId) -> String {
    format!("/ui/app{id}")
}

/// Returns the page of the Compose project in a group.
pub(super) fn project_url(group: &str) -> String {
    format!("/ui/project{group}")
}

/// Returns the page with the logs of an app.
pub(super) fn logs_url(id: &AppId) -> String {
    format!("/ui/logs{id}")
}

/// Returns the editor of an app.
pub(super) fn edit_url(id: &AppId) -> String {
    format!("/ui/edit-app{id}")
}

/// Returns the list of apps below a group (canonical, `/` for the root).
pub(super) fn group_url(path: &str) -> String {
    if path == "/" { "/ui/apps".to_owned() } else { format!("/ui/apps?group={path}") }
}

/// Returns the page of a task. `agent` is needed for one that the state does not know any more.
pub(super) fn task_url(id: &TaskId, agent: Option<&AgentId>) -> String {
    let agent = agent.map(|agent| format!("?agent={}", segment(agent)));
    format!("/ui/task/{}{}", segment(id), agent.unwrap_or_default())
}

/// Returns the page of a job.
pub(super) fn job_url(id: &JobId) -> String {
    format!("/ui/job/{}", segment(id))
}

/// Returns the list of the backups of a volume.
pub(super) fn backups_url(claim: &VolumeClaim) -> String {
    let name = claim.shared_id().map_or_else(|| short_task(&claim.task), str::to_owned);
    format!("/ui/backups?name={}", segment(&name))
}

/// Returns the page of an agent.
pub(super) fn agent_url(id: &AgentId) -> String {
    format!("/ui/agent/{}", segment(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the route of an address as the API parses it.
    fn parse(url: &str) -> PageRoute {
        let path = url.split('?').next().unwrap();
        let path = percent_encoding::percent_decode_str(path).decode_utf8().unwrap().into_owned();
        PageRoute::parse(path.strip_prefix("/ui").unwrap())
    }

    #[test]
    fn each_address_leads_to_its_page() {
        let app: AppId = "/shop/new-app/task".parse().unwrap();
        let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
        let job = JobId::parse("prod.report").unwrap();
        for (url, page) in [
            ("/ui".to_owned(), PageRoute::Overview),
            ("/ui/".to_owned(), PageRoute::Overview),
            (group_url("/"), PageRoute::Apps),
            (group_url("/shop"), PageRoute::Apps),
            (project_url("/shop"), PageRoute::Project("/shop".to_owned())),
            (app_url(&app), PageRoute::App(app.to_string())),
            (logs_url(&app), PageRoute::Logs(app.to_string())),
            (edit_url(&app), PageRoute::EditApp(Some(app.to_string()))),
            (task_url(&task.parse().unwrap(), Some(&AgentId::new("a b"))), PageRoute::Task(task.to_owned())),
            (job_url(&job), PageRoute::Job(job.to_string())),
            (agent_url(&AgentId::new("c/S 1?")), PageRoute::Unknown),
            (agent_url(&AgentId::new("c-S1?")), PageRoute::Agent("c-S1?".to_owned())),
            ("/ui/app".to_owned(), PageRoute::Unknown),
        ] {
            assert_eq!(parse(&url), page, "{url}");
        }
    }
}
