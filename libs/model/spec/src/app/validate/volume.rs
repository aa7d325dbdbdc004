//! Rules about volumes (marathon.md section 2.7): host, secret and persistent ones, and those of external
//! storage systems, which are the Docker volume driver interface (DVDI) and CSI.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::{Findings, ValidationInput};
use crate::app::model::*;
use crate::app::pattern;
use crate::limits::{VOLUME_CONSTRAINTS_MAX, VOLUMES_MAX};
use crate::validation::violation::{Violation, all_distinct};

/// Names that no persistent or secret volume may have.
pub(super) const DOTS: [&str; 2] = [".", ".."];

pub(super) fn volumes(subject: ValidationInput<'_>, found: &mut Findings) {
    let Some(container) = &subject.app.container else {
        return;
    };
    let names = container.volumes.iter().filter_map(|volume| match volume {
        Volume::External { external, .. } => external.name.as_ref(),
        _ => None,
    });
    found.require(all_distinct(names), "/container/volumes", "Volume names must be unique");
    found.at_most(VOLUMES_MAX, container.volumes.len(), "/container/volumes", "volumes");
    for (n, volume) in container.volumes.iter().enumerate().take(VOLUMES_MAX) {
        let at = format!("/container/volumes({n})");
        match volume {
            Volume::Host { .. } => {}
            Volume::Secret { secret: name, .. } => secret(subject, &at, name, found),
            Volume::Persistent { container_path, mode, persistent } => {
                persistent_volume(&at, container_path, *mode, persistent, found);
            }
            Volume::External { container_path, mode, external } => {
                external_volume(subject, &at, container_path, *mode, external, found);
            }
        }
    }
    external_volume_app(subject, found);
}

pub(super) fn secret(subject: ValidationInput<'_>, at: &str, name: &str, found: &mut Findings) {
    subject.require_feature("secrets", at, found);
    let known = subject.app.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(name));
    found.require(known, at, "volume.secret must refer to an existing secret");
}

fn check_container_path(at: &str, container_path: &str, found: &mut Findings) {
    let at = format!("{at}/containerPath");
    found.require(!DOTS.contains(&container_path), at.as_str(), "can not be one of (.,..)");
    found.require(!container_path.contains('/'), at, "value must not contain \"/\"");
}

/// Returns the rules that a volume of a job violates, if it is a persistent one. `at` is its path in the document.
pub(crate) fn persistent_volume_violations(at: &str, volume: &Volume) -> Vec<Violation> {
    let mut found = Findings::default();
    if let Volume::Persistent { container_path, mode, persistent } = volume {
        persistent_volume(at, container_path, *mode, persistent, &mut found);
    }
    found.0
}

/// Checks one persistent volume, given by container path, mode and its other fields.
pub(super) fn persistent_volume(
    at: &str,
    path: &str,
    mode: VolumeMode,
    volume: &PersistentVolume,
    found: &mut Findings,
) {
    check_container_path(at, path, found);
    found.require(mode == VolumeMode::Rw, format!("{at}/mode"), "got RO, expected RW");
    let at = &format!("{at}/persistent");
    let kind = volume.kind.unwrap_or(PersistentVolumeType::Root);
    found.require(volume.size > 0, format!("{at}/size"), "got 0, expected more than 0");
    let mount_only = volume.max_size.is_none() || kind == PersistentVolumeType::Mount;
    found.require(mount_only, at, "Only mount volumes can have maxSize");
    let ordered = volume.max_size.is_none_or(|max| max > volume.size);
    found.require(ordered, at, "Max size must be larger than size");
    let constrained_root = kind == PersistentVolumeType::Root && !volume.constraints.is_empty();
    found.require(!constrained_root, at, "Constraints on root volumes are not supported");
    let count = volume.constraints.len();
    found.at_most(VOLUME_CONSTRAINTS_MAX, count, format!("{at}/constraints"), "constraints");
    for (n, parts) in volume.constraints.iter().enumerate().take(VOLUME_CONSTRAINTS_MAX) {
        if let Err(message) = constraint(parts) {
            found.require(false, format!("{at}/constraints({n})"), message);
        }
    }
}

fn constraint(parts: &[String]) -> Result<(), String> {
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    match parts.as_slice() {
        [] => Err("Missing field and operator".to_owned()),
        ["path", "LIKE" | "UNLIKE", value, ..] if pattern::check_syntax(value).is_err() => {
            Err("Invalid regular expression".to_owned())
        }
        ["path", "LIKE" | "UNLIKE", _, ..] => Ok(()),
        ["path", operator, _, ..] if Operator::from_name(operator).is_some() => {
            Err("Operator must be one of LIKE, UNLIKE".to_owned())
        }
        ["path", operator, _, ..] => Err(format!("unknown constraint operator {operator}")),
        _ => Err(format!("Unsupported constraint {}", parts.join(","))),
    }
}

const LABEL: &str = "^[a-z0-9](?:[-a-z0-9]*[a-z0-9])?$";
const OPTION: &str = r"^[a-z0-9](?:[-a-z0-9]*[a-z0-9])?/[A-Za-z0-9](?:[-A-Za-z0-9\._:]*[A-Za-z0-9])?$";
const DRIVER: &str = "dvdi/driver";

static LABEL_REGEX: LazyLock<Regex> = LazyLock::new(|| Regex::new(LABEL).expect("a constant"));
static OPTION_REGEX: LazyLock<Regex> = LazyLock::new(|| Regex::new(OPTION).expect("a constant"));

fn is_dvdi(volume: &ExternalVolume) -> bool {
    volume.provider.as_deref() == Some("dvdi")
}

/// Checks one external volume, given by container path, mode and its other fields.
pub(super) fn external_volume(
    subject: ValidationInput<'_>,
    at: &str,
    path: &str,
    mode: VolumeMode,
    external: &ExternalVolume,
    found: &mut Findings,
) {
    subject.require_feature("external_volumes", at, found);
    let info = format!("{at}/external");
    provider(&info, external, found);
    if !is_dvdi(external) {
        let is_read_only = csi_access_mode(external).is_some_and(|mode| mode.ends_with("_READER_ONLY"));
        let message = "CSI volume must be mounted readonly with a read-only access mode";
        return found.require(!is_read_only || mode == VolumeMode::Ro, format!("{at}/volume"), message);
    }
    found.require(!DOTS.contains(&path), format!("{at}/containerPath"), "can not be one of (.,..)");
    options(&info, external, found);
    if subject.app.is_docker() {
        let only_driver = external.options.keys().all(|key| key == DRIVER);
        found.require(only_driver, format!("{info}/options"), format!("must only contain {DRIVER}"));
        found.require(
            external.size.is_none(),
            format!("{info}/size"),
            "must be undefined for Docker containers",
        );
    } else {
        found.require(mode == VolumeMode::Rw, format!("{at}/mode"), "got RO, expected RW");
    }
}

fn provider(info: &str, external: &ExternalVolume, found: &mut Findings) {
    match external.name.as_deref() {
        None => found.require(false, format!("{info}/name"), "not defined"),
        Some(name) => found.require(!name.is_empty(), format!("{info}/name"), "must not be empty"),
    }
    let at = format!("{info}/provider");
    match external.provider.as_deref() {
        None => found.require(false, at, "not defined"),
        Some("dvdi" | "csi") => {}
        Some(_) => found.require(false, at, "is unknown provider"),
    }
}

fn options(info: &str, external: &ExternalVolume, found: &mut Findings) {
    for key in external.options.keys() {
        let message = format!("must fully match regular expression '{OPTION}'");
        found.require(OPTION_REGEX.is_match(key), format!("{info}/options"), message);
    }
    let driver = external.options.get(DRIVER).and_then(Value::as_str);
    let at = format!("{info}/options(\"{DRIVER}\")");
    let message = format!("must fully match regular expression '{LABEL}'");
    match driver {
        None => found.require(false, at, "not defined"),
        Some(driver) => found.require(LABEL_REGEX.is_match(driver), at, message),
    }
    if driver == Some("rexray") {
        rexray(info, external, found);
    }
}

/// Checks the options whose format is known for REX-Ray, the usual driver with Marathon.
fn rexray(info: &str, external: &ExternalVolume, found: &mut Findings) {
    type Rule = (&'static str, fn(&str) -> bool, &'static str);
    const RULES: [Rule; 4] = [
        ("dvdi/volumetype", |text| LABEL_REGEX.is_match(text), "must be a label"),
        ("dvdi/newfstype", |text| LABEL_REGEX.is_match(text), "must be a label"),
        ("dvdi/iops", |text| text.parse::<u64>().is_ok_and(|number| number > 0), "must be a natural number"),
        ("dvdi/overwritefs", |text| matches!(text, "true" | "false"), "must be true or false"),
    ];
    for (key, holds, message) in RULES {
        let value = external.options.get(key).and_then(Value::as_str);
        found.require(value.is_none_or(holds), format!("{info}/options(\"{key}\")"), message);
    }
}

/// Returns the access mode of a CSI volume, such as `SINGLE_NODE_WRITER`; `None` for other volumes.
fn csi_access_mode(volume: &ExternalVolume) -> Option<&str> {
    let is_csi = volume.provider.as_deref() == Some("csi");
    volume.options.get("capability").filter(|_| is_csi)?.get("accessMode")?.as_str()
}

/// Checks the number of instances of an app with external volumes: many can only be used by one task.
pub(super) fn external_volume_app(subject: ValidationInput<'_>, found: &mut Findings) {
    let volumes = subject.app.container.iter().flat_map(|container| &container.volumes);
    let external: Vec<(VolumeMode, &ExternalVolume)> = volumes
        .filter_map(|volume| match volume {
            Volume::External { mode, external, .. } => Some((*mode, external)),
            _ => None,
        })
        .collect();
    csi_app(subject, &external, found);
    dvdi_app(subject, &external, found);
}

fn csi_app(subject: ValidationInput<'_>, volumes: &[(VolumeMode, &ExternalVolume)], found: &mut Findings) {
    let modes: Vec<_> =
        volumes.iter().filter_map(|(mode, volume)| Some((*mode, csi_access_mode(volume)?))).collect();
    let has_one_writer = |(mode, access): &(VolumeMode, &str)| {
        *mode == VolumeMode::Rw && *access == "MULTI_NODE_SINGLE_WRITER"
    };
    let reason = if modes.iter().any(|(_, access)| !access.starts_with("MULTI_NODE_")) {
        "while non-shareable CSI volumes are defined"
    } else if !modes.is_empty() && modes.iter().all(has_one_writer) {
        "while a multi-node single-writer volume is defined mounted as read/write"
    } else {
        return;
    };
    let instances = subject.app.instances.unwrap_or(1);
    let message = format!("got {instances}, expected 1 or less {reason}");
    found.require(instances <= 1, "/instances", message);
}

fn dvdi_app(subject: ValidationInput<'_>, volumes: &[(VolumeMode, &ExternalVolume)], found: &mut Findings) {
    let (app, mut names) = (subject.app, BTreeSet::new());
    let id = app.id.as_deref().unwrap_or_default();
    let exclusive: Vec<_> = volumes.iter().filter(|(_, volume)| volume.is_exclusive()).collect();
    if exclusive.is_empty() {
        return;
    }
    for name in exclusive.iter().filter_map(|(_, volume)| volume.name.as_deref()) {
        let message = format!("Requested DVDI volume '{name}' is declared more than once within app {id}");
        found.require(names.insert(name), "/", message);
    }
    let message = format!("Number of instances is limited to 1 when declaring DVDI volumes in app [{id}]");
    found.require(app.instances.unwrap_or(1) <= 1, "/", message);
    super::strategies::resident_upgrade(subject, found);
}
