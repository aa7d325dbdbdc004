//! Converts a complete, valid document into an [`App`]: fills in constant defaults, and drops fields that
//! have no meaning in their place, as Marathon's own conversion does. Values that validation should have
//! refused are refused again here.

use base::ids::AppId;

use crate::app::model::*;
use crate::app::raw::{RawApp, RawContainer, RawLimit, RawLimits};
use crate::validation::violation::{Violation, Violations};

/// Returns the app that `raw` describes.
pub(in crate::app) fn finish(raw: RawApp) -> Result<App, Violations> {
    build(raw).map_err(|violation| Violations::invalid(vec![violation]))
}

fn build(raw: RawApp) -> Result<App, Violation> {
    let id = AppId::parse(raw.id.as_deref().unwrap_or_default());
    let (release, stop_after_seconds) = (raw.release, raw.stop_after_seconds.filter(|seconds| *seconds > 0));
    let mut app = raw.into_app(id.map_err(|error| Violation::new("/id", error.to_string()))?)?;
    app.health_checks.iter_mut().for_each(drop_unused_fields);
    app.unreachable_strategy = app.unreachable_strategy.with_stop_after(stop_after_seconds);
    app.upgrade_strategy.release = release;
    Ok(app)
}

/// Marathon accepts operators in any case here and then fails to convert them; the upper-case form is kept.
pub(in crate::app) fn constraints(raw: Vec<Vec<String>>) -> Result<Vec<Constraint>, Violation> {
    let parse = |(n, parts): (usize, Vec<String>)| {
        constraint(parts)
            .ok_or_else(|| Violation::new(format!("/constraints({n})"), "illegal constraint specification"))
    };
    let parsed: Result<Vec<Constraint>, Violation> = raw.into_iter().enumerate().map(parse).collect();
    parsed.map(crate::app::read::json::distinct)
}

fn constraint(parts: Vec<String>) -> Option<Constraint> {
    let mut parts = parts.into_iter();
    let (field, operator) = (parts.next()?, parts.next()?);
    let operator = Operator::from_name(&operator.to_uppercase())?;
    Some(Constraint { field, operator, value: parts.next() })
}

pub(in crate::app) fn container(raw: RawContainer) -> Result<Container, Violation> {
    let is_docker = raw.kind == ContainerType::Docker;
    let image = |mut image: DockerImage| {
        // Only the Docker engine supports privileged containers (marathon.md section 2.5).
        image.privileged &= is_docker;
        image
    };
    Ok(Container {
        kind: raw.kind,
        docker: raw.docker.map(|docker| image(docker.image)),
        volumes: raw.volumes,
        port_mappings: raw.port_mappings,
        linux_info: raw.linux_info,
    })
}

/// Keeps only the fields that the protocol uses (marathon.md section 2.8).
pub(in crate::app) fn drop_unused_fields(check: &mut HealthCheck) {
    use HealthProtocol::*;
    let is_http = matches!(check.protocol, Http | Https);
    check.ignore_http1xx = is_http.then(|| check.ignore_http1xx.unwrap_or(false));
    match check.protocol {
        Command => (check.path, check.port, check.port_index) = (None, None, None),
        Tcp | MesosTcp => (check.path, check.command) = (None, None),
        Http | Https | MesosHttp | MesosHttps => check.command = None,
    }
}

pub(in crate::app) fn limits(raw: RawLimits) -> Result<ResourceLimits, Violation> {
    let limit = |raw: RawLimit| match raw {
        RawLimit::Amount(amount) => Ok(Limit::Amount(amount)),
        RawLimit::Text(text) if text == "unlimited" => Ok(Limit::Unlimited),
        RawLimit::Text(text) => Err(Violation::new("/resourceLimits", format!("'{text}' is no limit"))),
    };
    Ok(ResourceLimits { cpus: raw.cpus.map(limit).transpose()?, mem: raw.mem.map(limit).transpose()? })
}
