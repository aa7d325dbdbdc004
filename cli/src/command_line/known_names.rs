//! Names of the cluster for the completion of command lines. A shell waits for the names, so none are listed if the masters do
//! not answer in time.

use std::time::Duration;

use client::{MasterClient, app_path};
use commands::args::ClientArgs;
use commands::ids::{short_deployment, short_task, url_segment};
use futures_util::future::join_all;
use serde_json::{Map, Value};
use system::shell::quote;
use tokio::time::timeout;

use super::completion::NamedThing;

/// Maximum time for the answers of the masters. With the start of this program, a completion takes less than a second.
const ANSWERS_MAX: Duration = Duration::from_millis(800);
/// Maximum number of names of one kind. Shells ask before they show hundreds.
const NAMES_MAX: usize = 1000;

/// Returns the names of these things that begin with a text, in their order. Versions and containers are those of this app. Errors are not
/// reported.
pub fn known_names(args: &ClientArgs, things: &[NamedThing], app: &str, beginning: &str) -> Vec<String> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let found = runtime.block_on(async {
        let master = commands::connection::master_client(args).ok()?;
        let read = async || join_all(things.iter().map(|thing| list(&master, *thing, app, beginning))).await;
        // Any master will do, also without a leader.
        timeout(ANSWERS_MAX, master.read_copies(&read)).await.ok()
    });
    // The search for the address of a master may go on.
    runtime.shutdown_background();
    let mut names = found.unwrap_or_default().concat();
    // Shells put the name into the line as it is.
    names.retain(|name| name.starts_with(beginning) && quote(name) == *name);
    names.sort();
    names.dedup();
    names
}

async fn list(master: &MasterClient, thing: NamedThing, app: &str, beginning: &str) -> Vec<String> {
    let (path, list, name) = match thing {
        NamedThing::App => {
            (format!("/v2/apps?id={}&limit={NAMES_MAX}", url_segment(beginning)), "apps", "id")
        }
        // These are no objects, but texts.
        NamedThing::Version => (format!("{}/versions", app_path(app)), "versions", ""),
        NamedThing::Container => (app_path(app), "app", ""),
        NamedThing::Group => ("/v2/groups?embed=group.groups".to_owned(), "groups", "id"),
        NamedThing::Job => (format!("/v1/jobs?limit={NAMES_MAX}"), "jobs", "id"),
        NamedThing::Task => (format!("/v2/tasks?limit={NAMES_MAX}"), "tasks", "id"),
        NamedThing::Deployment => ("/v2/deployments".to_owned(), "deployments", "id"),
        NamedThing::Agent => (format!("/v2/agents?limit={NAMES_MAX}"), "agents", "hostname"),
        NamedThing::Master => ("/v2/masters".to_owned(), "masters", "name"),
        NamedThing::Secret => ("/v1/secrets".to_owned(), "secrets", "name"),
        NamedThing::Policy => ("/v1/policies/".to_owned(), "policies", "group"),
        NamedThing::AccessToken => ("/v1/tokens".to_owned(), "tokens", "name"),
        NamedThing::JoinToken => ("/v1/join-tokens".to_owned(), "tokens", "id"),
    };
    let answer: Value = master.get(&path).await.unwrap_or_default();
    // The lists of jobs and of deployments are in no object.
    let listed = answer.get(list).unwrap_or(&answer);
    let names = match thing {
        NamedThing::Group => group_ids(listed),
        NamedThing::Container => {
            let lists = ["initContainers", "containers", "sidecars"].map(|key| listed["pod"][key].as_array());
            lists.into_iter().flatten().flatten().filter_map(|container| container["name"].as_str()).collect()
        }
        NamedThing::Policy => {
            listed.as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect()
        }
        _ => {
            let items = listed.as_array().into_iter().flatten();
            items.filter_map(|item| item.get(name).unwrap_or(item).as_str()).collect()
        }
    };
    let names = names.into_iter();
    match thing {
        NamedThing::Task => names.map(short_task).collect(),
        NamedThing::Deployment => names.map(short_deployment).collect(),
        // The verbs take an app or a group also without the slash at the beginning.
        NamedThing::App | NamedThing::Group | NamedThing::Policy
            if beginning.starts_with(|first: char| first != '/') =>
        {
            names.map(|name| name.trim_start_matches('/').to_owned()).collect()
        }
        _ => names.map(str::to_owned).collect(),
    }
}

/// Returns the ids of these groups and of the groups in them.
fn group_ids(groups: &Value) -> Vec<&str> {
    let groups = groups.as_array().into_iter().flatten();
    groups.flat_map(|group| group["id"].as_str().into_iter().chain(group_ids(&group["groups"]))).collect()
}
