//! Rules about resources and their limits (marathon.md section 2.1).

use super::{Findings, ValidationInput, format_double};
use crate::app::devices::check_requested_kind;
use crate::app::raw::{RawLimit, RawLimits};
use crate::limits::DEVICE_KINDS_MAX;

pub(super) fn resources(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    if app.gpus.unwrap_or(0) > 0 {
        found.require(!app.is_docker(), "/", "GPU resources only work with the Mesos containerizer");
    }
    if let Some(devices) = &app.devices
        && found.at_most(DEVICE_KINDS_MAX, devices.len(), "/devices", "kinds of devices")
    {
        for message in devices.keys().filter_map(|kind| check_requested_kind(kind).err()) {
            found.require(false, "/devices", message);
        }
    }
    if let Some(given) = &app.resource_limits {
        limits("", given, app.cpus.unwrap_or(1.0), app.mem.unwrap_or(128.0), found);
    }
}

/// Checks the `resourceLimits` of the object at `at`, which reserves `cpus` and `mem`.
pub(super) fn limits(at: &str, limits: &RawLimits, cpus: f64, mem: f64, found: &mut Findings) {
    for (name, limit, request) in [("cpus", &limits.cpus, cpus), ("mem", &limits.mem, mem)] {
        let message = match limit {
            Some(RawLimit::Amount(limit)) if *limit < request => {
                let request = format_double(request);
                format!("resource limit must be greater than or equal to requested resource ({request})")
            }
            Some(RawLimit::Text(text)) if text != "unlimited" => {
                format!("'{text}' is an invalid resource limit. It must be 'unlimited' or a number")
            }
            _ => continue,
        };
        found.require(false, format!("{at}/resourceLimits/{name}"), message);
    }
}
