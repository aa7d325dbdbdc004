//! `POST /v1/image-lookups/{appId}`: asks agents which image a name stands for, and has them pull it.

use api::ResolvedImage;
use base::ids::AgentId;
use base::time::Timestamp;
use futures_util::future::join_all;
use master::agent_sessions::rights::open_logins;
use serde_json::{Value, json};
use spec::app::{self, App};
use spec::task::agent_text;
use spec::task::fault::TaskFault;
use spec::task::registry::registry_of;
use state::Presence;
use state::feasibility::Requirement;
use transfer::{AgentCall, FoundImage, FoundImages, ImageCall, TransferBody, TransferError, TransferResult};

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Each agent that is asked opens a connection. Those with the app's tasks come first.
const AGENTS_MAX: usize = 16;
const ANSWER_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn resolve(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let name = request.query.get("image").unwrap_or_default();
    if !name.split('@').all(spec::task::image::is_pushable) || name.contains("..") {
        return Err(ApiError::unprocessable("image must be a name such as nginx:1.27"));
    }
    let pull = request.query.get("pull").unwrap_or("missing");
    if !["always", "missing", "never"].contains(&pull) {
        return Err(ApiError::unprocessable("pull must be always, missing or never"));
    }
    let constraints = serde_json::from_str::<Value>(request.query.get("constraints").unwrap_or("[]"));
    let constraints =
        constraints.map_err(|error| ApiError::unprocessable(format!("constraints: {error}")))?;
    let document = json!({"id": id, "constraints": constraints, "networks": [{"mode": "container/bridge"}],
        "container": {"type": "DOCKER", "docker": {"image": name}}});
    let state = api.cluster.state();
    let app = app::create(&document, &api.state_context(&state))?;
    let policy = spec::policy::Policy { images: state.policy_of(&app.id).images, ..Default::default() };
    if !policy.violations(&app).is_empty() {
        return Err(ApiError::forbidden(format!("The policy of {} does not allow the image {name}", app.id)));
    }
    let is_pushed = app.pushed_image().is_some();
    let current = state.app(&app.id).map(|entry| entry.app.clone());
    let current = current
        .filter(|current| current.image() == Some(name) && current.pushed_image().is_none() && !is_pushed);
    let pin = current.as_ref().and_then(|current| state.pinned_image_of(current));
    drop(state);

    api.cluster.unrestricted().wait_for_agents().await;
    let agents = agents_for(api, &app);
    if agents.is_empty() {
        return Err(ApiError::conflict("No agent with Docker is connected"));
    }
    let logins = open_logins(api.cluster.unrestricted(), &app);
    let pinned = pin.as_ref().map(|pin| pin.hashes.clone());
    let call = ImageCall { app, fetches: false, pinned, logins: Vec::new() };
    let answers = ask(api, agents, call.clone()).await?;
    let found: Vec<FoundImages> = answers.iter().map(|(_, found)| found.clone()).collect();
    let mut image = choose(&found, pin.as_ref().map(|pin| pin.resolved_at)).cloned();
    if pull == "always" || pull == "missing" && image.is_none() {
        // An agent that kept the earlier tag could bring it back with the next lookup.
        let pulling =
            answers.into_iter().enumerate().filter(|(rank, (_, found))| *rank == 0 || found.tagged.is_some());
        let agents = pulling.map(|(_, (agent, _))| agent).collect();
        let has_login = !logins.is_empty();
        let pulled = ask(api, agents, ImageCall { fetches: true, logins, ..call }).await;
        let pulled = pulled.map_err(|error| with_login_advice(error, name, has_login))?;
        image = pulled.into_iter().find_map(|(_, found)| found.tagged);
    }
    let image = image.ok_or_else(|| ApiError::not_found(format!("No agent has the image {name}")))?;
    let is_chosen = |other: &FoundImage| other.hashes.is_same(&image.hashes);
    // Docker's two stores name one image differently, which must not replace tasks.
    let unchanged = current.filter(|_| pin.is_some_and(|pin| pin.hashes.is_same(&image.hashes)));
    let written = unchanged.and_then(|current| current.pinned_images.get(name).cloned());
    Ok(response::ok(&ResolvedImage {
        pin: (!is_pushed).then(|| written.unwrap_or_else(|| image.hashes.to_pin())),
        everywhere: found.iter().all(|found| found.tagged.iter().chain(&found.pinned).any(is_chosen)),
        created_at: image.created_at,
        volumes: image.volumes,
    }))
}

/// Adds to a failed pull how the cluster gets a login. A `docker login` on the client's machine does nothing for the agents.
fn with_login_advice(error: TransferError, image: &str, has_login: bool) -> TransferError {
    let TransferError::Refused(reason) = error else { return error };
    let fault = agent_text::task_fault(&reason);
    if !matches!(fault, Some(TaskFault::Pull(failure)) if failure.may_need_login()) {
        return TransferError::Refused(reason);
    }
    let command = format!("`clusterctl images login {}`", registry_of(image));
    TransferError::Refused(match has_login {
        true => format!("{reason}. The agents pull with the cluster's login, which {command} replaces"),
        false => {
            format!("{reason}. If the image is private, the agents need a login, which {command} gives them")
        }
    })
}

/// Returns the agents that may run the app, or if there are none, any with Docker.
fn agents_for(api: &ApiContext, app: &App) -> Vec<AgentId> {
    let cluster = api.cluster.unrestricted();
    let state = cluster.state();
    let conditions = cluster.agent_conditions().borrow().clone();
    let able = state.agents.values().filter(|agent| {
        agent.presence != Presence::Lost
            && agent.info.runtimes.docker.is_none()
            && conditions.get(&agent.id).is_none_or(|found| !found.is_silent_or_disconnected())
    });
    let requirements = Requirement::all_of(app.template());
    let (fit, unfit): (Vec<_>, Vec<_>) = able.partition(|agent| {
        let mut of_machine = requirements.iter().filter(|requirement| requirement.counted().is_none());
        of_machine.all(|requirement| requirement.is_met_by(requirement.value_on(&agent.info).as_deref()))
    });
    let mut agents = if fit.is_empty() { unfit } else { fit };
    let in_use: Vec<&AgentId> = state.tasks_of(&app.id).map(|task| &task.agent).take(AGENTS_MAX).collect();
    agents.sort_by_cached_key(|agent| (!in_use.contains(&&agent.id), agent.is_cordoned()));
    agents.into_iter().take(AGENTS_MAX).map(|agent| agent.id.clone()).collect()
}

/// Returns the answers, or the first error if there is none.
async fn ask(
    api: &ApiContext,
    agents: Vec<AgentId>,
    call: ImageCall,
) -> TransferResult<Vec<(AgentId, FoundImages)>> {
    let call = &AgentCall::Image(Box::new(call));
    let calls = agents.into_iter().map(|agent| async move {
        let answer = api.cluster.unrestricted().call_agent(&agent, call, TransferBody::default()).await?;
        Ok((agent, answer.into_json(ANSWER_BYTES_MAX).await?))
    });
    let (answers, errors): (Vec<_>, Vec<_>) = join_all(calls).await.into_iter().partition(Result::is_ok);
    if answers.is_empty() { errors } else { answers }.into_iter().collect()
}

/// Chooses the newest build that has the name on any machine. The pinned image gives way to an older one only if somebody has
/// tagged that since: a machine that pulls by digest keeps its outdated tag.
fn choose(found: &[FoundImages], pinned_at: Option<Timestamp>) -> Option<&FoundImage> {
    let tagged = found.iter().flat_map(|found| &found.tagged);
    let newest = tagged.max_by_key(|image| (image.created_at, image.tagged_at));
    let Some(pinned) = found.iter().find_map(|found| found.pinned.as_ref()) else { return newest };
    newest
        .filter(|image| image.created_at >= pinned.created_at || Some(image.tagged_at) > pinned_at)
        .or(Some(pinned))
}

#[cfg(test)]
mod tests {
    use spec::task::image::ImageHashes;

    use super::*;

    #[test]
    fn an_outdated_tag_replaces_the_pinned_image_only_if_it_was_set_later() {
        let image = |created: u64, tagged: u64| FoundImage {
            hashes: ImageHashes { id: created.to_string(), digest: None },
            created_at: Timestamp::from_millis(created),
            tagged_at: Timestamp::from_millis(tagged),
            volumes: Vec::new(),
        };
        for (tags, expected) in
            [(vec![], "2"), (vec![(1, 1)], "2"), (vec![(1, 9)], "1"), (vec![(1, 1), (3, 3)], "3")]
        {
            let mut found = vec![FoundImages { tagged: None, pinned: Some(image(2, 2)) }];
            found.extend(tags.iter().map(|&(created, tagged)| FoundImages {
                tagged: Some(image(created, tagged)),
                pinned: None,
            }));
            assert_eq!(
                choose(&found, Some(Timestamp::from_millis(5))).unwrap().hashes.id,
                expected,
                "{tags:?}"
            );
        }
    }
}
