//! Handlers of Gantry's own `/v1/trees`: uploads to the cluster's store. No route reads a tree; only agents do, for tasks.

use axum::http::StatusCode;
use base::ids::{AgentId, GroupId, TreeId, TreeKey};
use base::limits::MANIFEST_BYTES_MAX;
use master::tree_store::{self, TreeUpload};
use spec::limits::ID_BYTES_MAX;
use state::Command;
use transfer::TransferError;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::rights::group_id;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `PUT /v1/trees/{treeId}/manifest`.
pub(crate) async fn offer(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (key, master) = (key_of(api, request, id)?, api.cluster.unrestricted());
    // The commit checks this too, but only after all the data.
    master.state().store.check_new_tree(&key, &api.cluster.token_group())?;
    let manifest = request.take_upload().into_bytes(MANIFEST_BYTES_MAX).await.map_err(TransferError::from)?;
    let offered = tree_store::offer_within(master, &key, manifest.into(), &api.cluster.token_group()).await?;
    Ok(response::ok(&api::TreeOffer {
        group: key.group.to_string(),
        holders: offered.holders.iter().map(AgentId::to_string).collect(),
        missing: offered.missing.into_iter().collect(),
    }))
}

/// `POST /v1/trees/{treeId}/blocks`.
pub(crate) async fn add_blocks(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    upload_of(api, request, key_of(api, request, id)?)?.add_blocks(request.take_upload()).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// `POST /v1/trees/{treeId}/commit`.
pub(crate) async fn commit(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let key = key_of(api, request, id)?;
    let (command, bytes) = upload_of(api, request, key.clone())?.seal().await?;
    changes::execute(api, Command::Store(command)).await?;
    let holders = request.query.get_all("holder").map(str::to_owned).collect();
    Ok(response::ok(&api::StoredTree {
        id: key.tree.to_string(),
        group: key.group.to_string(),
        bytes,
        holders,
    }))
}

/// Returns the tree that a request is about.
fn key_of(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult<TreeKey> {
    let tree = id.parse::<TreeId>().map_err(|error| ApiError::unprocessable(error.to_string()))?;
    Ok(TreeKey { group: group_of(api, request)?, tree })
}

/// Returns the group that a request is about. A client need not know the group of its token, so a group around that stands for it.
pub(super) fn group_of(api: &ApiContext, request: &ApiRequest) -> ApiResult<GroupId> {
    let (asked, own) = (group_id(request.query.get("group").unwrap_or("/"))?, api.cluster.token_group());
    if asked.as_str().len() > ID_BYTES_MAX {
        return Err(ApiError::unprocessable("The id of the group is too long"));
    }
    if asked.contains(own.as_str()) && !own.is_pattern() {
        Ok(own)
    } else if own.contains(asked.as_str()) {
        Ok(asked)
    } else {
        Err(ApiError::forbidden(format!(
            "The access token is for the group {own}, and this is about {asked}"
        )))
    }
}

fn upload_of<'a>(api: &'a ApiContext, request: &ApiRequest, key: TreeKey) -> ApiResult<TreeUpload<'a>> {
    let holders = request.query.get_all("holder").map(AgentId::new).collect();
    Ok(TreeUpload::new(api.cluster.unrestricted(), key, holders)?)
}
