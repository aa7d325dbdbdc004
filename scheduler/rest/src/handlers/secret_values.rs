//! Stores the values of secrets: unconditionally, or only if they are newer than what the cluster has.

use std::sync::Arc;

use api::{ReleasedSecret, SecretOutcome};
use axum::http::StatusCode;
use base::ids::GroupId;
use base::time::Timestamp;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use identity::ClusterKey;
use routes::htpasswd;
use spec::limits::SECRET_BYTES_MAX;
use spec::task::registry::registry_of_secret;
use state::{
    AccessCommand, AccessRefusal, Command, RefusalReason, SECRETS_LABEL, SecretRecord, secret_group,
    secret_purpose,
};
use system::clock::now;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::limits::EARLIER_SECRETS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// How a value comes to the cluster.
#[derive(Clone, Copy, Debug)]
enum Submission {
    /// It is stored in any case, at this time.
    Put(Timestamp),
    /// A release stores it, even if the secret has had it before.
    Forced,
    /// It comes from a checkout, which may be out of date.
    Offer {
        /// When its file was written, if it has one.
        written_at: Option<Timestamp>,
        /// The `changed_at` that the last deployment has seen.
        seen: Timestamp,
    },
}

/// `PUT /v1/secrets/{secretName}`.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, name: &str, value: &Bytes) -> ApiResult {
    check_is_no_login(name)?;
    check_has_last_part(&name_as_sent(request, name))?;
    store(api, name, value).await
}

/// Saves a value, whatever the secret has had before.
pub(super) async fn store(api: &ApiContext, name: &str, value: &Bytes) -> ApiResult {
    let key = key_for(api, value)?;
    let _changing = api.access_changes.lock().await;
    let state = api.cluster.unrestricted().state();
    let known = state.access.secrets.get(name).map(|known| &**known);
    let warnings = check_passwords(api, name, value)?;
    let (secret, _) = submit(&key, name, known, value, Submission::Put(now()));

    changes::execute(api, Command::Access(AccessCommand::PutSecret { name: name.into(), secret })).await?;
    Ok(response::with_warnings(response::plain(StatusCode::NO_CONTENT, ""), warnings.as_slice()))
}

/// `POST /v1/secrets/{secretName}`.
pub(crate) async fn offer(api: &ApiContext, request: &ApiRequest, name: &str, value: &Bytes) -> ApiResult {
    own_group(api, &name_as_sent(request, name))?;
    let age = request.query.get("ageMillis").map(str::parse::<u64>).transpose();
    let age = age.map_err(|_| ApiError::unprocessable("ageMillis must be a number"))?;
    let written_at = age.map(|age| Timestamp::from_millis(now().millis().saturating_sub(age)));
    let seen = request.query.get("seen").map(str::parse::<Timestamp>).transpose();
    let seen = seen.map_err(|_| ApiError::unprocessable("seen must be a time"))?.unwrap_or_default();
    let key = key_for(api, value)?;
    let _changing = api.access_changes.lock().await;
    let known = api.cluster.unrestricted().state().access.secrets.get(name).cloned();
    let (secret, outcome) =
        submit(&key, name, known.as_deref(), value, Submission::Offer { written_at, seen });
    let warnings = if outcome.created || outcome.changed { check_passwords(api, name, value)? } else { None };
    if known.as_deref() != Some(&secret) && !request.query.flag("dryRun", false) {
        changes::execute(api, Command::Access(AccessCommand::PutSecret { name: name.into(), secret }))
            .await?;
    }
    Ok(response::with_warnings(response::ok(&outcome), warnings.as_slice()))
}

/// `DELETE /v1/secrets/{secretName}`.
pub(crate) async fn remove(api: &ApiContext, name: &str) -> ApiResult {
    check_is_no_login(name)?;
    super::rights::execute(api, AccessCommand::RemoveSecret { name: name.into() }).await
}

/// Logins for registries are stored as secrets, but have routes of their own.
fn check_is_no_login(name: &str) -> ApiResult<()> {
    let Some(registry) = registry_of_secret(name) else { return Ok(()) };
    Err(ApiError::unprocessable(format!(
        "This name is reserved for the login for {registry}: use `clusterctl images login` or `images logout`"
    )))
}

/// Routes ignore a slash at the end of a path, but `shop/` must not become the cluster-wide secret `shop`.
fn name_as_sent(request: &ApiRequest, name: &str) -> String {
    let ends_with_slash = request.path.ends_with('/') || request.path.to_ascii_lowercase().ends_with("%2f");
    if ends_with_slash { format!("{name}/") } else { name.to_owned() }
}

fn check_has_last_part(name: &str) -> ApiResult<()> {
    let last = name.rsplit('/').next().unwrap_or_default();
    if last.is_empty() || base::ids::is_only_dots(last) {
        return Err(RefusalReason::from(AccessRefusal::InvalidSecret(name.into())).into());
    }
    Ok(())
}

/// Returns the group of a secret. Answers confirm a guess, so only those get one who could read the value in a task of their own.
fn own_group(api: &ApiContext, name: &str) -> ApiResult<GroupId> {
    check_is_no_login(name)?;
    check_has_last_part(name)?;
    let group =
        secret_group(name).ok_or_else(|| RefusalReason::from(AccessRefusal::InvalidSecret(name.into())))?;
    let own = api.cluster.token_group();
    if !own.contains(group.as_str()) {
        return Err(ApiError::forbidden(format!(
            "The access token is for the group {own}, and this is about {group}"
        )));
    }
    Ok(group)
}

/// What becomes of the secrets of a release.
#[derive(Default)]
pub(super) struct ReleasedSecrets {
    pub changed: Vec<(Arc<str>, SecretRecord)>,
    pub outdated: Vec<String>,
    pub warnings: Vec<String>,
}

/// Judges the values of a release as [`offer`] does. The caller holds the lock of `access_changes`.
pub(super) fn of_release(api: &ApiContext, given: &[ReleasedSecret]) -> ApiResult<ReleasedSecrets> {
    let (state, mut found) = (api.cluster.unrestricted().state(), ReleasedSecrets::default());
    for ReleasedSecret { name, value, age_millis, force } in given {
        let group = own_group(api, name)?;
        let value = BASE64_STANDARD.decode(value);
        let value =
            value.map_err(|_| ApiError::unprocessable(format!("The value of {name} is not in base64")))?;
        let key = key_for(api, &value)?;
        let known = state.access.secrets.get(name.as_str()).map(|known| &**known);
        let unreplaced = state.unreplaced_secret(&group, name);
        let is_unreplaced = unreplaced
            .is_some_and(|former| key.open(&secret_purpose(name), &former.sealed).as_ref() == Some(&value));
        let labels = state.apps_below(group.as_str()).filter_map(|entry| {
            entry
                .app
                .secrets
                .values()
                .any(|it| it.source == *name)
                .then(|| entry.app.labels.get(SECRETS_LABEL))?
        });
        let submission = match *force || is_unreplaced {
            true => Submission::Forced,
            false => Submission::Offer {
                written_at: age_millis.map(|age| Timestamp::from_millis(now().millis().saturating_sub(age))),
                seen: labels.filter_map(|time| time.parse().ok()).max().unwrap_or_default(),
            },
        };
        let (mut secret, outcome) = submit(&key, name, known, &value, submission);
        if outcome.outdated && known.is_some_and(is_from_put) {
            found.warnings.push(format!(
                "the secret {name} keeps the value of `secrets put`, which is newer than yours"
            ));
        } else if outcome.outdated {
            found.outdated.push(name.clone());
        } else if outcome.created || outcome.changed {
            // A value whose release never got through is not out of date, and may come again.
            if let Some(known) = known.filter(|_| unreplaced.is_some()) {
                secret.earlier.retain(|earlier| known.earlier.contains(earlier));
            }
            found.warnings.extend(check_passwords(api, name, &value)?);
            found
                .changed
                .push((name.as_str().into(), SecretRecord { changed_at: now().max(state.now), ..secret }));
        }
    }
    Ok(found)
}

/// Whether the present value has come from [`put`], as after a leak, and not from a release.
fn is_from_put(secret: &SecretRecord) -> bool {
    secret.put_at > Some(Timestamp::default()) && secret.former.is_empty()
}

/// Refuses a value that would lock all users out of a route. Returns a warning if it locks some out, or will once a route uses it.
fn check_passwords(api: &ApiContext, name: &str, value: &[u8]) -> ApiResult<Option<String>> {
    let text = spec::reader::decode_lossy(value);
    let Some(line) = htpasswd::parse(&text).find_map(Result::err) else { return Ok(None) };
    let users = |text: &str| htpasswd::parse(text).flatten().count();
    let is_doubled = users(&text.replace("$$", "$")) > users(&text);
    let advice = if is_doubled { ". Write $ instead of $$, which is only for Compose files" } else { "" };
    let problem = format!("line {line} of {name} is not {}{advice}", htpasswd::FORM);
    let state = api.cluster.state();
    let is_used = state.route_rules().any(|(app, rules)| {
        state.app(app).is_some()
            && rules.secret().is_some_and(|secret| secret.trim_start_matches('/') == name)
    });
    if is_used && users(&text) == 0 {
        return Err(ApiError::unprocessable(format!(
            "Nothing was saved, because a route takes its passwords from this secret: {problem}"
        )));
    }
    Ok((is_used || is_doubled).then_some(problem))
}

/// Returns the key with which a value can be stored.
pub(super) fn key_for(api: &ApiContext, value: &[u8]) -> ApiResult<ClusterKey> {
    if value.is_empty() || value.len() > SECRET_BYTES_MAX {
        let message = format!(
            "The value of a secret has 1 to {SECRET_BYTES_MAX} bytes, and this one has {}",
            value.len()
        );
        return Err(ApiError::unprocessable(message));
    }
    cluster_key(api)
}

pub(super) fn cluster_key(api: &ApiContext) -> ApiResult<ClusterKey> {
    api.cluster.unrestricted().tls.cluster_key().ok_or_else(|| {
        let way_out = match api.cluster.state().trust.authority {
            None => "`clusterctl ca init` creates one for a cluster without it",
            Some(_) => {
                "`clusterctl masters transfer` lets one lead that has it, and `clusterctl status` says more"
            }
        };
        ApiError::conflict(format!(
            "Secrets are encrypted with the key of the cluster, which this master does not have: {way_out}"
        ))
    })
}

/// Returns a secret after a value was submitted.
fn submit(
    key: &ClusterKey,
    name: &str,
    known: Option<&SecretRecord>,
    value: &[u8],
    submission: Submission,
) -> (SecretRecord, SecretOutcome) {
    let purpose = secret_purpose(name);
    let mut secret = known.cloned().unwrap_or_default();
    let current = key.open(&purpose, &secret.sealed);
    if current.as_deref() == Some(value) {
        return (secret, SecretOutcome::default());
    }
    // Editors and checkouts change line ends, which makes no leaked value a new one.
    let fingerprint = |value: &[u8]| key.fingerprint(&purpose, value.trim_ascii_end());
    let submitted = fingerprint(value);
    let put_at = secret.put_at.unwrap_or(secret.changed_at);
    // A value that the key does not open, as after a restore without it, is worth nothing.
    let outdated = current.is_some()
        && match submission {
            Submission::Put(_) | Submission::Forced => false,
            Submission::Offer { written_at, seen } => {
                secret.earlier.contains(&submitted)
                    || written_at.is_some_and(|written_at| written_at < put_at)
                    // Masters before 0.5 kept no earlier values, so any other one may be the one that was replaced.
                    || secret.put_at.is_none() && secret.changed_at > seen
            }
        };
    let current = current.map(|current| fingerprint(&current)).filter(|current| *current != submitted);
    secret.earlier.retain(|earlier| *earlier != submitted);
    if outdated {
        secret.earlier.push(submitted);
    } else {
        secret.earlier.extend(current);
        secret.sealed = key.seal(&purpose, value);
        secret.former.clear();
        secret.put_at = Some(if let Submission::Put(now) = submission { now } else { put_at });
    }
    secret.earlier.drain(..secret.earlier.len().saturating_sub(EARLIER_SECRETS_MAX));
    (secret, SecretOutcome { created: known.is_none(), changed: known.is_some() && !outdated, outdated })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: Submission = Submission::Put(Timestamp::from_millis(50));

    fn offered(written_at: u64, seen: u64) -> Submission {
        Submission::Offer {
            written_at: Some(Timestamp::from_millis(written_at)),
            seen: Timestamp::from_millis(seen),
        }
    }

    /// Each step has a value, how it is submitted, and the value of the secret afterwards.
    fn check(key: &ClusterKey, mut known: Option<SecretRecord>, steps: &[(&str, Submission, &str)]) {
        for (value, submission, expected) in steps {
            let (secret, outcome) = submit(key, "a/b", known.as_ref(), value.as_bytes(), *submission);
            let stored = key.open(&secret_purpose("a/b"), &secret.sealed).unwrap();
            assert_eq!((&*stored, outcome.outdated), (expected.as_bytes(), value != expected), "{value}");
            known = Some(secret);
        }
    }

    #[test]
    fn an_offer_stores_new_values_and_never_earlier_ones() {
        let steps = [
            ("first", offered(10, 0), "first"),
            ("colleague", offered(5, 0), "colleague"),
            ("first", offered(20, 0), "colleague"),
            ("rotated", PUT, "rotated"),
            ("colleague\r\n", offered(60, 0), "rotated"),
            ("placeholder", offered(40, 0), "rotated"),
            ("new", offered(60, 0), "new"),
            ("new\n", offered(60, 0), "new\n"),
            ("new", offered(60, 0), "new"),
            ("first", PUT, "first"),
        ];
        check(&ClusterKey::generate(), None, &steps);
    }

    #[test]
    fn a_secret_of_0_4_stays_if_it_is_newer_than_the_file_or_the_last_deployment() {
        let key = ClusterKey::generate();
        let sealed = key.seal(&secret_purpose("a/b"), b"stored");
        let known =
            SecretRecord { sealed, changed_at: Timestamp::from_millis(50), ..SecretRecord::default() };
        let steps = [
            ("leaked", offered(60, 10), "stored"),
            ("leaked", offered(60, 50), "stored"),
            ("old file", offered(40, 50), "stored"),
            ("new", offered(60, 50), "new"),
            ("older file", offered(30, 70), "new"),
            ("stored", offered(80, 70), "new"),
        ];
        check(&key, Some(known.clone()), &steps);
        check(&ClusterKey::generate(), Some(known), &[("other key", offered(10, 0), "other key")]);
    }
}
