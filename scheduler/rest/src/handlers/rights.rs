//! Handlers of Gantry's own routes about what people and programs may do: access tokens, policies, secrets, and the audit
//! log.

use api::{
    AccessTokenInfo, AccessTokenList, AuditPage, AuditRecord, CallerInfo, NewAccessToken, Policies,
    SecretInfo, SecretList,
};
use axum::http::StatusCode;
use axum::response::Response;
use base::hex;
use base::ids::GroupId;
use base::ids::is_only_dots;
use bytes::Bytes;
use diagnosis::changes::removal_warnings;
use identity::AccessToken;
use spec::policy::{GroupLimits, Policy};
use spec::task::registry::registry_of_secret;
use state::{AccessCommand, AccessRole, AccessTokenRecord, Command};
use system::clock::now;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::json::policy::{self, policy_info};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Longest name of an access token, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Entries of the audit log that are shown unless the request says how many.
const AUDIT_TAIL: u64 = 100;

/// Changes the policy of a group, which follows from the one that is there. Only the leader changes policies, one after the
/// other, so no change is lost.
pub(crate) async fn change_policy(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    group: &str,
) -> ApiResult {
    let _changing = api.access_changes.lock().await;
    let (group, change) = (group_or_pattern(group)?, request::parse_json(&request.headers, body)?);
    let state = api.cluster.state();
    let before = state.access.policies.get(&group).cloned();
    let mut before = before.as_deref().cloned().unwrap_or_default();
    if request.query.flag("strict", false) {
        before.policy = Policy::strict().within(&before.policy);
    }
    let policy = Some(policy::changed(&before, &state.access.policy_in(&group), &change)?);
    execute(api, AccessCommand::SetPolicy { group, policy }).await
}

/// Removes the policy of a group.
pub(crate) async fn remove_policy(api: &ApiContext, group: &str) -> ApiResult {
    let _changing = api.access_changes.lock().await;
    execute(api, AccessCommand::SetPolicy { group: group_or_pattern(group)?, policy: None }).await
}

/// Proposes a command, and warns of what uses the secret or the policy that it removes.
pub(crate) async fn execute(api: &ApiContext, command: AccessCommand) -> ApiResult {
    let before = api.cluster.unrestricted().state();
    changes::execute(api, Command::Access(command.clone())).await?;
    let warnings = match &command {
        AccessCommand::RemoveSecret { name } => {
            let of_routes = removal_warnings::of_certificate_secret(&before, name);
            removal_warnings::of_secret(&before, name)
                .into_iter()
                .chain(of_routes)
                .chain(removal_warnings::of_password_secret(&before, name))
                .collect()
        }
        AccessCommand::SetPolicy { group, .. } => {
            removal_warnings::of_policy(&before, &api.cluster.unrestricted().state(), group)
        }
        _ => Vec::new(),
    };
    Ok(response::with_warnings(response::plain(StatusCode::NO_CONTENT, ""), &warnings))
}

fn group_or_pattern(path: &str) -> ApiResult<GroupId> {
    GroupId::parse_pattern(path).map_err(|error| match path.contains('*') {
        true => ApiError::unprocessable(
            "A pattern is the name of a top-level group followed by -*, such as /shop-pr-*",
        ),
        false => ApiError::unprocessable(error.to_string()),
    })
}

pub(crate) fn group_id(path: &str) -> ApiResult<GroupId> {
    GroupId::parse(path).map_err(|error| ApiError::unprocessable(error.to_string()))
}

/// Returns all access tokens without their secrets, and whether clients need one.
pub(crate) fn tokens(api: &ApiContext) -> Response {
    let state = api.cluster.state();
    let tokens = state.access.tokens.iter().map(|(name, token)| AccessTokenInfo {
        holder: caller(name, token.role, &token.group, token.unix_user.as_deref()),
        created_at: token.created_at,
        expires_at: token.expires_at,
    });
    let required = api.cluster.options().requires_tokens(&state);
    response::ok(&AccessTokenList { required, tokens: tokens.collect() })
}

fn caller(name: &str, role: AccessRole, group: &GroupId, unix_user: Option<&str>) -> CallerInfo {
    let unix_user = unix_user.map(str::to_owned);
    CallerInfo { name: name.to_owned(), role: role.name().into(), group: group.to_string(), unix_user }
}

/// Checks the user that a token is to be bound to. Only agents know whether it exists.
fn check_unix_user(text: &str) -> ApiResult<()> {
    let (user, gid) = text.split_once(':').map_or((text, None), |(user, gid)| (user, Some(gid)));
    let is_name =
        !user.is_empty() && user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    let is_root = user == "root" || user.parse() == Ok(0_u32);
    let is_group = gid.is_none_or(|gid| gid.parse::<u32>().is_ok_and(|gid| gid > 0));
    if is_name && !is_root && is_group && text.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::unprocessable("The Unix user must be a name or UID[:GID], and not root"))
}

/// Creates an access token. `role` is one of [`AccessRole`], `group` the group that it is for, and `name` what others know it
/// by. It is valid for `seconds`, or until it is revoked.
pub(crate) async fn create_token(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let role = request.query.get("role").unwrap_or_default();
    let role: AccessRole = role.parse().map_err(ApiError::unprocessable)?;
    let group = group_or_pattern(request.query.get("group").unwrap_or("/"))?;
    let seconds = request.query.get("seconds").map(|text| {
        let seconds = text.parse::<u64>().ok().filter(|seconds| (1..=u64::from(u32::MAX)).contains(seconds));
        seconds
            .ok_or_else(|| ApiError::unprocessable(format!("seconds={text}: give the time until it expires")))
    });
    let token = AccessToken::generate();
    let default_name = || format!("{}-{}", role.name(), hex::encode(&token.hash().0[..3]));
    let name = request.query.get("name").map_or_else(default_name, str::to_owned);
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_valid) {
        return Err(ApiError::unprocessable("name: give up to 64 letters, digits and the characters -_.@"));
    }
    if is_only_dots(&name) {
        return Err(ApiError::unprocessable("name: it can't consist only of dots"));
    }
    let unix_user = request.query.get("unixUser");
    unix_user.map(check_unix_user).transpose()?;
    let now = now();
    let expires_at = seconds.transpose()?.map(|seconds| now.plus_seconds(seconds));
    let record = AccessTokenRecord {
        hash: token.hash(),
        role,
        group: group.clone(),
        created_at: now,
        expires_at,
        unix_user: unix_user.map(Into::into),
    };
    let command = AccessCommand::AddToken { name: name.as_str().into(), token: record };
    changes::execute(api, Command::Access(command)).await?;
    let body = NewAccessToken {
        holder: caller(&name, role, &group, unix_user),
        expires_at,
        token: token.to_string(),
    };
    Ok(response::json(StatusCode::CREATED, &body))
}

/// Returns what applies in a group, and the policies of all groups around it and in it.
pub(crate) fn policies(api: &ApiContext, group: &str) -> ApiResult {
    let group = &group_or_pattern(group)?;
    let state = api.cluster.state();
    let concerns = |other: &GroupId| other.contains(group.as_str()) || group.contains(other.as_str());
    let policies = state.access.policies.iter().filter(|(other, _)| concerns(other));
    let policies =
        policies.map(|(group, own)| (group.to_string(), policy_info(&own.policy, &own.limits))).collect();
    let effective = policy_info(&state.access.policy_in(group), &GroupLimits::default());
    Ok(response::ok(&Policies { group: group.to_string(), effective, policies }))
}

pub(crate) fn secrets(api: &ApiContext) -> Response {
    let state = api.cluster.state();
    let secrets = state.access.secrets.iter().filter(|(name, _)| registry_of_secret(name).is_none());
    let secrets =
        secrets.map(|(name, secret)| SecretInfo { name: name.to_string(), changed_at: secret.changed_at });
    response::ok(&SecretList { secrets: secrets.collect() })
}

pub(crate) fn principal(api: &ApiContext, request: &ApiRequest) -> Response {
    let client = request.principal.as_ref().ok();
    let state = api.cluster.unrestricted().state();
    let unix_user = client.and_then(|client| state.access.tokens.get(client.token()?)?.unix_user.as_deref());
    response::ok(&client.map(|client| caller(&client.name, client.role, &client.token_group, unix_user)))
}

/// Returns entries of the audit log: those after the number `after`, or the last `tail`.
pub(crate) fn audit(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let number = |key: &str| {
        let number = request.query.get(key).map(|text| text.parse::<u64>());
        number.transpose().map_err(|_| ApiError::unprocessable(format!("{key} must be a number")))
    };
    let (after, tail) = (number("after")?, number("tail")?.unwrap_or(AUDIT_TAIL));
    let state = api.cluster.state();
    let log = &state.access.audit;
    let entries = log.after(after.unwrap_or_else(|| log.last_number().saturating_sub(tail)));
    let entries = entries.iter().map(|entry| AuditRecord {
        number: entry.number,
        at: entry.at,
        by: entry.by.name.to_string(),
        address: entry.by.address.map(|address| address.to_string()),
        request: entry.by.request.clone(),
        subjects: entry.subjects.iter().map(ToString::to_string).collect(),
        refusal: entry.refusal.clone(),
        refusal_code: entry.refusal_code.clone(),
        left_out: entry.left_out,
    });
    Ok(response::ok(&AuditPage { entries: entries.collect(), last_number: log.last_number() }))
}
