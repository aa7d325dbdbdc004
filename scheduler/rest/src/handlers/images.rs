//! Handlers of Gantry's own `/v1/images`: the names of images that were uploaded as trees.

use std::collections::BTreeMap;

use api::{AgentPlatform, ImageList, PushedImageInfo, ReleasedImage};
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::{TreeId, TreeKey};
use spec::task::image::{ImageHashes, is_pushable, pushed_name};
use state::{Command, ImageTag, PushedImage, State, StoreCommand};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::trees::group_of;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/images`.
pub(crate) fn list(api: &ApiContext) -> Response {
    let state = api.cluster.state();
    let images = state.store.images.iter().map(|(tag, image)| info(&state, tag, image));
    response::ok(&ImageList { images: images.collect(), agent_platforms: agent_platforms(&state) })
}

fn agent_platforms(state: &State) -> Vec<AgentPlatform> {
    let mut counts = BTreeMap::<&[String], usize>::new();
    for agent in state.agents.values().filter(|agent| agent.info.runtimes.docker.is_none()) {
        *counts.entry(&agent.info.architectures).or_default() += 1;
    }
    counts
        .into_iter()
        .map(|(names, agents)| AgentPlatform { architectures: names.to_vec(), agents })
        .collect()
}

fn info(state: &State, tag: &ImageTag, image: &PushedImage) -> PushedImageInfo {
    let record = state.store.trees.get(&TreeKey { group: tag.group.clone(), tree: image.tree });
    PushedImageInfo {
        name: tag.name.clone(),
        group: tag.group.to_string(),
        image_id: image.image_id.clone(),
        content_id: image.content_id.clone(),
        tree: image.tree.to_string(),
        bytes: record.map_or(0, |record| record.bytes),
        copies: record.map_or(0, |record| record.holders.len()),
        pushed_at: image.pushed_at,
    }
}

/// `PUT /v1/images/{imageName}`.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, name: &str) -> ApiResult {
    let text = |key| request.query.get(key).unwrap_or_default().to_owned();
    let given = ReleasedImage {
        name: name.to_owned(),
        group: group_of(api, request)?.to_string(),
        tree: text("tree"),
        image_id: text("imageId"),
        content_id: request.query.get("contentId").map(str::to_owned),
    };
    let (tag, PushedImage { tree, image_id, content_id, .. }) = checked(api, given)?;
    let command = match content_id {
        Some(content_id) => StoreCommand::TagContent { tag, tree, image_id, content_id },
        None => StoreCommand::TagImage { tag, tree, image_id },
    };
    execute(api, command).await
}

/// Checks an image that is to get a name.
pub(super) fn checked(api: &ApiContext, given: ReleasedImage) -> ApiResult<(ImageTag, PushedImage)> {
    let ReleasedImage { name, group, tree, image_id, content_id } = given;
    let tag = tag_of(super::rights::group_id(&group)?, &name)?;
    let tree = tree.parse::<TreeId>().map_err(|error| ApiError::unprocessable(format!("tree: {error}")))?;
    let is_hash = |id: &String| ImageHashes { id: id.clone(), digest: None }.is_valid();
    if !is_hash(&image_id) {
        return Err(ApiError::unprocessable(
            "imageId: give the id that Docker shows, such as sha256:0f4a...",
        ));
    }
    if !content_id.iter().all(is_hash) {
        return Err(ApiError::unprocessable("contentId: give a hash, in letters and digits"));
    }
    if !tag.group.is_root() && api.cluster.state().access.policy_in(&tag.group).images.is_some() {
        return Err(ApiError::forbidden(format!(
            "The policy of {} lists the allowed images, so only images that are pushed for the whole cluster count there: \
             `clusterctl images push {}` with a token for /",
            tag.group, tag.name
        )));
    }
    Ok((tag, PushedImage { tree, image_id, content_id, pushed_at: Default::default() }))
}

/// `DELETE /v1/images/{imageName}`.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, name: &str) -> ApiResult {
    execute(api, StoreCommand::RemoveImage { tag: tag_of(group_of(api, request)?, name)? }).await
}

fn tag_of(group: base::ids::GroupId, name: &str) -> ApiResult<ImageTag> {
    if !is_pushable(name) {
        return Err(ApiError::unprocessable(
            "The image needs a name such as web or shop/web:1.2, without a digest",
        ));
    }
    Ok(ImageTag { group, name: pushed_name(name) })
}

async fn execute(api: &ApiContext, command: StoreCommand) -> ApiResult {
    changes::execute(api, Command::Store(command)).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}
