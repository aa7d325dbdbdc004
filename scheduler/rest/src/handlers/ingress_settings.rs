//! Handlers of Gantry's own `/v1/ingress`: the proxies in front of the ingresses, the host of the API, and the hook job.

use std::net::IpAddr;

use api::IngressSettingsInfo;
use bytes::Bytes;
use master::context::MasterContext;
use master::limits::INGRESS_LIST_MAX;
use routes::parse_network;
use spec::app::routing::is_host;
use state::{CertificateCommand, Command, IngressSettings, RoutingScope};
use views::json::ingress::ingress_settings;

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/ingress`.
pub(crate) async fn show(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let mut settings = ingress_settings(&api.cluster.state());
    // Released clients reject a key that they don't know in this answer, so a new one must be asked for.
    settings.hook_job.take_if(|_| request.query.get_all("embed").all(|part| part != "hookJob"));
    Ok(response::ok(&settings))
}

/// `PATCH /v1/ingress`.
pub(crate) async fn change(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let change = serde_json::from_value(request::parse_json(&request.headers, body)?)
        .map_err(|error| ApiError::unprocessable(format!("The settings are not valid: {error}")))?;
    let settings = changed(api.cluster.unrestricted(), change).map_err(ApiError::unprocessable)?;
    changes::execute(api, Command::Certificates(CertificateCommand::SetIngress(settings))).await?;
    show(api, request).await
}

fn changed(cluster: &MasterContext, change: IngressSettingsInfo) -> Result<IngressSettings, String> {
    let state = cluster.state();
    let mut settings = state.certificates.ingress.clone();
    let network = "an IP address or a network such as 10.0.0.0/24";
    replace(&mut settings.front.trusted, change.trusted_proxies, network, parse_network)?;
    replace(&mut settings.front.proxy_protocol, change.proxy_protocol, network, parse_network)?;
    replace(&mut settings.public_addresses, change.public_addresses, "an IP address", |text| {
        text.parse().ok()
    })?;
    if let Some(host) = change.api_host {
        settings.api_host =
            (!host.is_empty()).then(|| api_host(cluster, host.to_ascii_lowercase())).transpose()?;
    }
    if let Some(job) = change.hook_job {
        let known = || state.jobs.get_key_value(job.as_str()).map(|(id, _)| id.clone());
        let missing = || format!("There is no job '{job:.100}'; `clusterctl jobs save FILE` saves one");
        settings.hook_job = (!job.is_empty()).then(|| known().ok_or_else(missing)).transpose()?;
    }
    Ok(settings)
}

fn replace<T>(
    list: &mut Vec<T>,
    texts: Option<Vec<String>>,
    form: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<(), String> {
    let Some(texts) = texts else { return Ok(()) };
    if texts.len() > INGRESS_LIST_MAX {
        return Err(format!("A list can have at most {INGRESS_LIST_MAX} entries"));
    }
    let entries =
        texts.iter().map(|text| parse(text.trim()).ok_or_else(|| format!("'{text:.100}' is not {form}")));
    *list = entries.collect::<Result<_, _>>()?;
    Ok(())
}

fn api_host(cluster: &MasterContext, host: String) -> Result<String, String> {
    if !is_host(&host) || host.starts_with('*') || host.parse::<IpAddr>().is_ok() {
        return Err(format!("'{host:.100}' is not a host name such as gantry.example.com"));
    }
    let state = cluster.state();
    if let Some(taken) = state
        .routes(RoutingScope::Declared)
        .find(|status| status.obstacle.is_none() && status.route.address.host() == Some(&host))
    {
        return Err(format!("{} has a route for {host}", taken.app));
    }
    if !cluster.options.requires_tls() {
        return Err(
            "The API can have a host only if the masters run with `--tls require`, so that it needs a token"
                .to_owned(),
        );
    }
    Ok(host)
}
