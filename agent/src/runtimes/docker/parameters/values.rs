//! Parses the values of `docker run` options as Docker's client does. Pure.

use bollard::models::{
    DeviceMapping, Mount, MountTmpfsOptions, MountType, MountVolumeOptionsDriverConfig, ResourcesUlimits,
};
pub(super) use spec::app::docker_size as bytes;

/// Parses `key=value`; the key must not be empty.
pub(super) fn pair(text: &str) -> Result<(&str, &str), String> {
    text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or_else(|| "expected key=value".to_owned())
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses a decimal number of CPUs; the result is in billionths of a CPU.
pub(super) fn nano_cpus(text: &str) -> Result<i64, String> {
    let cpus: f64 = text.trim().parse().map_err(|_| "expected a number of CPUs")?;
    if (0.0..1e6).contains(&cpus) { Ok((cpus * 1e9).round() as i64) } else { Err("out of range".to_owned()) }
}

/// Parses `HOST[:CONTAINER[:PERMISSIONS]]` or `HOST:PERMISSIONS`.
pub(super) fn device(text: &str) -> Result<DeviceMapping, String> {
    let is_mode = |text: &str| !text.is_empty() && text.chars().all(|mode| "rwm".contains(mode));
    let parts: Vec<&str> = text.split(':').collect();
    let (on_host, inside, mode) = match parts[..] {
        [path] => (path, path, "rwm"),
        [path, mode] if is_mode(mode) => (path, path, mode),
        [path, inside] => (path, inside, "rwm"),
        [path, inside, mode] if is_mode(mode) => (path, inside, mode),
        _ => return Err("expected HOST[:CONTAINER[:rwm]]".to_owned()),
    };
    Ok(DeviceMapping {
        path_on_host: Some(on_host.to_owned()),
        path_in_container: Some(inside.to_owned()),
        cgroup_permissions: Some(mode.to_owned()),
    })
}

/// Parses `name=soft[:hard]`; -1 is unlimited.
pub(super) fn ulimit(text: &str) -> Result<ResourcesUlimits, String> {
    let (name, limits) = pair(text)?;
    // The Engine converts the name to upper case, which turns a dotless i (U+0131) into I. That would get past the
    // policy's ban on `rtprio`.
    if !name.bytes().all(|letter| letter.is_ascii_alphabetic()) {
        return Err("expected the name of a limit, such as nofile".to_owned());
    }
    let number = |text: &str| text.parse::<i64>().map_err(|_| "expected name=soft[:hard]".to_owned());
    let (soft, hard) = match limits.split_once(':') {
        Some((soft, hard)) => (number(soft)?, number(hard)?),
        None => (number(limits)?, number(limits)?),
    };
    Ok(ResourcesUlimits { name: Some(name.to_owned()), soft: Some(soft), hard: Some(hard) })
}

/// Parses a container port with an optional protocol: `80`, `80/udp`.
pub(super) fn port(text: &str) -> Result<String, String> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    match number.parse::<u16>() {
        Ok(1..) if ["tcp", "udp", "sctp"].contains(&protocol) => Ok(format!("{number}/{protocol}")),
        _ => Err("expected a port such as 80 or 80/udp (no ranges)".to_owned()),
    }
}

/// One published port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PublishedPort {
    /// The container port with its protocol.
    pub(super) container_port: String,
    /// The host address; `None` for all.
    pub(super) host_ip: Option<String>,
    /// The host port; if empty, Docker chooses a free one.
    pub(super) host_port: String,
}

/// Parses `[[IP:]HOST:]CONTAINER[/PROTOCOL]`.
pub(super) fn publish(text: &str) -> Result<PublishedPort, String> {
    let (front, container) = text.rsplit_once(':').unwrap_or(("", text));
    let (ip, host_port) = front.rsplit_once(':').unwrap_or(("", front));
    if !host_port.is_empty() {
        host_port.parse::<u16>().map_err(|_| "expected [IP:]HOST:CONTAINER[/PROTOCOL] (no ranges)")?;
    }
    let ip = ip.trim_start_matches('[').trim_end_matches(']');
    Ok(PublishedPort {
        container_port: port(container)?,
        host_ip: (!ip.is_empty()).then(|| ip.to_owned()),
        host_port: host_port.to_owned(),
    })
}

/// Parses `type=bind,source=/a,target=/b,readonly`, with the fields that `bind`, `volume` and `tmpfs` have in
/// common.
pub(super) fn mount(text: &str) -> Result<Mount, String> {
    let mut mount = Mount { typ: Some(MountType::VOLUME), ..Mount::default() };
    for field in &csv_fields(text) {
        let (key, value) = field.split_once('=').unwrap_or((field, "true"));
        match key {
            "type" => mount.typ = Some(mount_type(value)?),
            "source" | "src" => mount.source = Some(value.to_owned()),
            "target" | "destination" | "dst" => mount.target = Some(value.to_owned()),
            "readonly" | "ro" => mount.read_only = Some(boolean(value)?),
            "volume-nocopy" => mount.volume_options.get_or_insert_default().no_copy = Some(boolean(value)?),
            "volume-driver" => volume_driver(&mut mount).name = Some(value.to_owned()),
            "volume-opt" => {
                let (key, value) = pair(value)?;
                volume_driver(&mut mount)
                    .options
                    .get_or_insert_default()
                    .insert(key.to_owned(), value.to_owned());
            }
            "tmpfs-size" => {
                mount.tmpfs_options.get_or_insert_with(MountTmpfsOptions::default).size_bytes =
                    Some(bytes(value)?);
            }
            _ => return Err(format!("field `{key}` is not supported")),
        }
    }
    if mount.target.is_none() { Err("target is required".to_owned()) } else { Ok(mount) }
}

fn volume_driver(mount: &mut Mount) -> &mut MountVolumeOptionsDriverConfig {
    mount.volume_options.get_or_insert_default().driver_config.get_or_insert_default()
}

/// Splits a line of CSV: quotes protect commas, and a doubled quote between them stands for itself.
fn csv_fields(text: &str) -> Vec<String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if is_quoted || field.is_empty() => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}

fn mount_type(text: &str) -> Result<MountType, String> {
    match text {
        "bind" => Ok(MountType::BIND),
        "volume" => Ok(MountType::VOLUME),
        "tmpfs" => Ok(MountType::TMPFS),
        _ => Err("type is bind, volume or tmpfs".to_owned()),
    }
}
