//! Handlers of Gantry's own `/v1/projects`.

use std::collections::BTreeSet;

use api::ProjectList;
use base::ids::GroupId;
use diagnosis::problems::SilentTasks;
use system::clock::now;
use views::json::ingress::routes_of_apps;
use views::json::project::project_info;
use views::json::releases::release_list;
use views::json::volumes::volume_list;
use views::request::embed::FieldSet;

use super::rights::group_id;
use super::{variables, volumes};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;
use crate::responses::response;

/// `GET /v1/projects`.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let state = api.cluster.state();
    let silent = SilentTasks::of(&state, &api.cluster.observed_conditions());
    let services = state.apps.values().filter(|entry| !entry.is_removed && entry.project_name().is_some());
    let groups = BTreeSet::from_iter(services.map(|entry| GroupId::of_app(&entry.app.id)));

    let projects = groups.iter().filter(|group| group.is_top_level());
    let projects = projects
        .map(|group| project_info(&state, group, &silent, FieldSet::of(&request.query), now()))
        .collect();
    Ok(response::ok(&ProjectList { projects }))
}

/// `GET /v1/projects/{group}`. A group without services may still have volumes and variables, so every name has an answer.
pub(crate) fn get(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let group = group_id(group)?;
    let state = api.cluster.state();
    let measured = api.cluster.measured();
    let silent = SilentTasks::of(&state, &measured.conditions);
    let mut project = project_info(&state, &group, &silent, FieldSet::of(&request.query), now());

    let apps = state.apps_below(group.as_str()).map(|entry| &entry.app.id);
    project.routes = routes_of_apps(&state, apps, &measured, now());
    project.volumes = volume_list(&state, &volumes::measurements(api)).volumes;
    project.volumes.retain(|volume| group.contains(&volume.owner));
    project.variables = variables::names(api, &group);
    project.releases = release_list(&state, &group, now()).releases;
    Ok(response::ok(&project))
}
