//! Streams an [`api::AppInfo`], an [`api::PodStatus`] and an [`api::GroupInfo`], which may have very many tasks, in parts.

use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use diagnosis::problems::{SilentCounts, SilentTasks};
use spec::limits::ID_SEGMENTS_MAX;
use state::{AppEntry, State};
use views::json::app::app_info;
use views::json::pod::{instance_status, pod_status, stopped_instances};
use views::json::task::task_info;
use views::lookup;
use views::request::embed::{AppEmbed, FieldSet, GroupEmbed};

use crate::responses::json_stream::{self, JsonParts};

/// Serializes an app with the chosen parts, as of `now`.
pub(crate) fn app_json(
    state: &Arc<State>,
    entry: &AppEntry,
    parts: AppEmbed,
    silent: &SilentCounts,
    now: Timestamp,
) -> JsonParts {
    let info = app_info(state, entry, parts, silent, now);
    if !parts.tasks {
        return json_stream::value(&info);
    }
    let (state, tasks) = (state.clone(), lookup::tasks_of(state.clone(), &entry.app.id));
    let tasks = json_stream::list(tasks.map(move |task| task_info(&state, &task, None, parts.fields)));
    json_stream::with_field(&info, "tasks", tasks)
}

/// Serializes the status of a pod as of `now`.
pub(crate) fn pod_json(state: &Arc<State>, entry: &AppEntry, fields: FieldSet, now: Timestamp) -> JsonParts {
    let status = pod_status(state, entry, fields, now);
    let tasks = lookup::tasks_of(state.clone(), &entry.app.id).chain(stopped_instances(state, &entry.app));
    let state = state.clone();
    let instances = json_stream::list(tasks.map(move |task| instance_status(&state, &task, fields)));
    json_stream::with_field(&status, "instances", instances)
}

/// Serializes a group with its apps, pods and groups. The arrays are always present, and empty if they are not asked for.
///
/// Groups are nested as deep as ids may be today. An app from an earlier program with a longer id is listed in
/// the deepest of these groups, so that stored data cannot exhaust the stack of this process or of a client's
/// JSON parser.
pub(crate) fn group_json(
    state: &Arc<State>,
    id: GroupId,
    parts: GroupEmbed,
    silent: SilentTasks,
    now: Timestamp,
) -> JsonParts {
    GroupBuilder { state: state.clone(), parts, silent: Arc::new(silent), now }.group(id)
}

/// Data that all groups of one response share.
#[derive(Clone)]
struct GroupBuilder {
    state: Arc<State>,
    parts: GroupEmbed,
    silent: Arc<SilentTasks>,
    now: Timestamp,
}

impl GroupBuilder {
    /// Serializes a group. The groups in it are built when the iterator reaches them.
    fn group(self, id: GroupId) -> JsonParts {
        let Self { state, parts, silent, now } = self.clone();
        let is_deepest = !id.is_root() && id.as_str().matches('/').count() >= ID_SEGMENTS_MAX;
        let entries: Vec<Arc<AppEntry>> = if !parts.apps && !parts.pods {
            Vec::new()
        } else if is_deepest {
            state.apps_below(id.as_str()).cloned().collect()
        } else {
            state.apps_in(id.as_str()).cloned().collect()
        };
        let asked =
            entries.into_iter().filter(|entry| if entry.app.is_pod() { parts.pods } else { parts.apps });
        let (pods, apps): (Vec<_>, Vec<_>) = asked.partition(|entry| entry.app.is_pod());
        let groups: Vec<GroupId> = if parts.groups && !is_deepest {
            state.groups_in(id.as_str()).map(|group| group.id.clone()).collect()
        } else {
            Vec::new()
        };
        let group = state.groups.get(&id);
        let dependencies = group.map_or(&[][..], |group| &group.dependencies[..]);
        // Marathon's Python client fails on this field, so it is left out while it has its default.
        let enforce_role = match group.is_some_and(|group| group.enforce_role) {
            true => ",\"enforceRole\":true}",
            false if parts.app_embed.fields.is_extended() && id.is_top_level() => ",\"enforceRole\":false}",
            false => "}",
        };
        let (id, dependencies) = (json_stream::value(&id), json_stream::value(&dependencies));
        let version = json_stream::value(&state.root_version);
        let of_pods = state.clone();
        let pods = pods.into_iter().map(move |entry| pod_json(&of_pods, &entry, parts.app_embed.fields, now));
        let apps = apps
            .into_iter()
            .map(move |entry| app_json(&state, &entry, parts.app_embed, &silent.of_app(&entry.app.id), now));
        let groups = groups.into_iter().map(move |id| self.clone().group(id));
        let fields = [
            json_stream::raw("{\"id\":"),
            id,
            json_stream::raw(",\"apps\":"),
            json_stream::array(apps),
            json_stream::raw(",\"pods\":"),
            json_stream::array(pods),
            json_stream::raw(",\"groups\":"),
            json_stream::array(groups),
            json_stream::raw(",\"dependencies\":"),
            dependencies,
            json_stream::raw(",\"version\":"),
            version,
            json_stream::raw(enforce_role),
        ];
        Box::new(fields.into_iter().flatten())
    }
}
