//! Functions that apply the value of each option to the request. Pure.

use std::collections::HashMap;
use std::str::FromStr;

use bollard::models::{
    ContainerCreateBody, DeviceRequest, EndpointIpamConfig, EndpointSettings, HealthConfig,
    HostConfigLogConfig, NetworkingConfig,
};
use spec::app::check_docker_label;

pub(super) use super::super::create::host;
use super::super::devices::{cdi_request, is_cdi_name};
use super::super::network::bind;
use super::values;

type SetResult = Result<(), String>;

/// Sets a text field.
pub(super) fn text(field: &mut Option<String>, value: &str) -> SetResult {
    *field = Some(value.to_owned());
    Ok(())
}

/// Adds an entry to a list.
pub(super) fn push(field: &mut Option<Vec<String>>, value: &str) -> SetResult {
    field.get_or_insert_default().push(value.to_owned());
    Ok(())
}

/// Sets a list to a single entry.
pub(super) fn list_of_one(field: &mut Option<Vec<String>>, value: &str) -> SetResult {
    *field = Some(vec![value.to_owned()]);
    Ok(())
}

/// Sets a number.
pub(super) fn parsed<T: FromStr>(field: &mut Option<T>, value: &str) -> SetResult {
    *field = Some(value.trim().parse().map_err(|_| "not a number, or out of range")?);
    Ok(())
}

/// Sets a boolean.
pub(super) fn flag(field: &mut Option<bool>, value: &str) -> SetResult {
    *field = Some(values::boolean(value)?);
    Ok(())
}

/// Sets a number of bytes.
pub(super) fn size(field: &mut Option<i64>, value: &str) -> SetResult {
    *field = Some(values::bytes(value)?);
    Ok(())
}

/// Adds a `key=value` entry to a map.
pub(super) fn pair(field: &mut Option<HashMap<String, String>>, value: &str) -> SetResult {
    let (key, value) = values::pair(value)?;
    field.get_or_insert_default().insert(key.to_owned(), value.to_owned());
    Ok(())
}

/// Adds a line to `/etc/hosts`. The Engine only takes `name:address`, the client also `name=address` and an address in brackets.
pub(super) fn extra_host(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let (name, address) =
        value.split_once('=').or_else(|| value.split_once(':')).ok_or("expected name:address")?;
    push(&mut host(body).extra_hosts, &format!("{name}:{}", address.trim_matches(['[', ']'])))
}

pub(super) fn cpus(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    host(body).nano_cpus = Some(values::nano_cpus(value)?);
    Ok(())
}

pub(super) fn device(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    if is_cdi_name(value) {
        host(body).device_requests.get_or_insert_default().push(cdi_request(vec![value.to_owned()]));
    } else {
        host(body).devices.get_or_insert_default().push(values::device(value)?);
    }
    Ok(())
}

/// Sets an environment variable, replacing one of the same name: the kernel accepts duplicates, and programs
/// use the first.
pub(super) fn env(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let (name, _) = values::pair(value)?;
    let env = body.env.get_or_insert_default();
    env.retain(|entry| entry.split_once('=').is_none_or(|(present, _)| present != name));
    env.push(value.to_owned());
    Ok(())
}

pub(super) fn expose(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let port = values::port(value)?;
    let exposed = body.exposed_ports.get_or_insert_default();
    if !exposed.contains(&port) {
        exposed.push(port);
    }
    Ok(())
}

/// Requests GPUs: `all`, a count, or `device=ID[,ID]`.
pub(super) fn gpus(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let mut request =
        DeviceRequest { capabilities: Some(vec![vec!["gpu".to_owned()]]), ..DeviceRequest::default() };
    match value.trim_matches('"').strip_prefix("device=") {
        Some(ids) => request.device_ids = Some(ids.split(',').map(str::to_owned).collect()),
        None if value == "all" => request.count = Some(-1),
        None => parsed(&mut request.count, value)?,
    }
    host(body).device_requests.get_or_insert_default().push(request);
    Ok(())
}

/// The settings of the container in its network. Docker accepts them only for user-defined networks, and
/// returns an error otherwise.
fn endpoint(body: &mut ContainerCreateBody) -> &mut EndpointSettings {
    let network = host(body).network_mode.clone().unwrap_or_default();
    let config = body.networking_config.get_or_insert_with(NetworkingConfig::default);
    config.endpoints_config.get_or_insert_default().entry(network).or_default()
}

pub(super) fn alias(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    push(&mut endpoint(body).aliases, value)
}

pub(super) fn address(
    body: &mut ContainerCreateBody,
    value: &str,
    field: fn(&mut EndpointIpamConfig) -> &mut Option<String>,
) -> SetResult {
    text(field(endpoint(body).ipam_config.get_or_insert_default()), value)
}

/// Adds a label, unless it is one that the agent sets itself.
pub(super) fn label(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    check_docker_label(value)?;
    let (key, value) = value.split_once('=').unwrap_or((value, ""));
    body.labels.get_or_insert_default().insert(key.to_owned(), value.to_owned());
    Ok(())
}

/// Sets the log driver. Options of the default driver are dropped, because other drivers do not know them.
pub(super) fn log_driver(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let log = host(body).log_config.get_or_insert_default();
    if log.typ.as_deref() != Some(value) {
        *log = HostConfigLogConfig { typ: Some(value.to_owned()), config: None };
    }
    Ok(())
}

pub(super) fn log_option(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    pair(&mut host(body).log_config.get_or_insert_default().config, value)
}

pub(super) fn mount(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    host(body).mounts.get_or_insert_default().push(values::mount(value)?);
    Ok(())
}

pub(super) fn no_healthcheck(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    if values::boolean(value)? {
        let test = Some(vec!["NONE".to_owned()]);
        body.healthcheck = Some(HealthConfig { test, ..HealthConfig::default() });
    }
    Ok(())
}

/// Publishes a port in addition to the app's port mappings. The leader does not know about it.
pub(super) fn publish(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let published = values::publish(value)?;
    expose(body, &published.container_port)?;
    let bindings = host(body).port_bindings.get_or_insert_default();
    bind(bindings, published.container_port, published.host_ip, published.host_port);
    Ok(())
}

/// Applies a security option as Docker's client does: a seccomp profile would be a local file, and
/// `systempaths` sets two other fields.
pub(super) fn security_option(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    match value.split_once('=').or_else(|| value.split_once(':')) {
        Some(("seccomp", profile)) if profile != "unconfined" && profile != "builtin" => {
            Err("a seccomp profile in a file is not supported; `unconfined` is".to_owned())
        }
        Some(("systempaths", "unconfined")) => {
            host(body).masked_paths = Some(Vec::new());
            host(body).readonly_paths = Some(Vec::new());
            Ok(())
        }
        _ => push(&mut host(body).security_opt, value),
    }
}

pub(super) fn tmpfs(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    let (path, options) = value.split_once(':').unwrap_or((value, ""));
    host(body).tmpfs.get_or_insert_default().insert(path.to_owned(), options.to_owned());
    Ok(())
}

pub(super) fn ulimit(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    host(body).ulimits.get_or_insert_default().push(values::ulimit(value)?);
    Ok(())
}

/// Adds a volume: `source:target[:mode]` is a bind mount or a named volume, a path alone an anonymous volume.
pub(super) fn volume(body: &mut ContainerCreateBody, value: &str) -> SetResult {
    if value.contains(':') { push(&mut host(body).binds, value) } else { push(&mut body.volumes, value) }
}
