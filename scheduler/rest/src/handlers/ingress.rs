//! Handlers of Gantry's own `/v1/routes` and `/v1/acme`: what the load balancer serves, and where its certificates come from.

use api::{AcmeChange, LocalAuthorityInfo};
use axum::response::Response;
use bytes::Bytes;
use master::route_certificates::{check_settings, local_ca_pem, seal_binding};
use state::{AcmeSettings, CertificateCommand, Command, LETS_ENCRYPT};
use system::clock::now;
use views::json::ingress::{acme_info, route_list};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::rights::group_id;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/routes`.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let within = group_id(&format!("/{}", request.query.get("id").unwrap_or_default().trim_matches('/')))?;
    Ok(response::ok(&route_list(&api.cluster.state(), &within, &api.cluster.measured(), now())))
}

/// `GET /v1/routes/ca`.
pub(crate) fn local_authority(api: &ApiContext) -> ApiResult {
    let certificate = local_ca_pem(&api.cluster.state()).ok_or_else(|| {
        ApiError::not_found(
            "There is no local CA yet: it is created when an ingress first has a route for HTTPS",
        )
    })?;
    Ok(response::ok(&LocalAuthorityInfo { certificate }))
}

/// `GET /v1/acme`.
pub(crate) fn acme(api: &ApiContext) -> Response {
    let mut info = acme_info(&api.cluster.state());
    if !api.cluster.token_group().is_root() {
        info = api::AcmeInfo { dns_job: None, dns_zones: Vec::new(), eab_key_id: None, ..info };
    }
    response::ok(&info)
}

/// `PUT /v1/acme`.
pub(crate) async fn enable_acme(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let AcmeChange { email, directory, ca, dns_job, dns_zones, eab_key_id, eab_hmac_key } =
        serde_json::from_value(request::parse_json(&request.headers, body)?)
            .map_err(|error| ApiError::unprocessable(format!("The ACME settings are not valid: {error}")))?;
    let binding = (eab_key_id.is_some() || eab_hmac_key.is_some()).then(|| {
        seal_binding(
            api.cluster.unrestricted(),
            eab_key_id.unwrap_or_default(),
            &eab_hmac_key.unwrap_or_default(),
        )
    });
    let dns_job = dns_job.as_deref().map(base::ids::JobId::parse).transpose();
    let settings = AcmeSettings {
        email,
        directory: directory.unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
        ca,
        dns_job: dns_job.map_err(|error| ApiError::unprocessable(error.to_string()))?,
        dns_zones: dns_zones.iter().map(|zone| zone.trim_end_matches('.').to_ascii_lowercase()).collect(),
        binding: binding.transpose().map_err(ApiError::unprocessable)?,
    };
    check_settings(api.cluster.unrestricted(), &settings).map_err(ApiError::unprocessable)?;
    set_acme(api, Some(settings)).await
}

/// Turns ACME on or, for `DELETE /v1/acme`, off.
pub(crate) async fn set_acme(api: &ApiContext, settings: Option<AcmeSettings>) -> ApiResult {
    changes::execute(api, Command::Certificates(CertificateCommand::SetAcme(settings))).await?;
    Ok(acme(api))
}
