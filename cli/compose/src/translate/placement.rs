//! How many tasks a service has, what they reserve and may use, and on which machines they run.

use spec::policy::DOCKER_CPU_SHARES;

use super::definition::{Limits, MemoryLimit};
use super::draft::{AppDraft, push_unique};
use super::names::literal_pattern;
use super::setting::Setting;

/// Cores that a service reserves unless it says otherwise. Dozens of services fit on a laptop.
const CPUS: f64 = 0.05;
/// Memory in MiB that it reserves likewise.
const MEM: f64 = 64.0;

pub(super) fn read(draft: &mut AppDraft<'_>) {
    read_replicas(draft);
    read_resources(draft);
    let service = draft.service.clone();
    let placement = service.at("deploy.placement");
    for constraint in placement.get("constraints").items().iter().filter_map(read_constraint) {
        push_unique(&mut draft.app.constraints, constraint);
    }
    placement.get("preferences").ignore("Gantry has only constraints, which must be met");
    if let Some(max) = placement.get("max_replicas_per_node").count().filter(|max| *max > 0) {
        push_unique(&mut draft.app.constraints, ["hostname".into(), "MAX_PER".into(), max.to_string()]);
    }
    let machines = service.get("x-machines").texts();
    if !machines.is_empty() {
        push_unique(&mut draft.app.constraints, on_machines(&machines.join(",")));
    }
}

/// Returns the constraint for host names that are separated by commas.
pub fn on_machines(hosts: &str) -> [String; 3] {
    let patterns: Vec<String> = hosts.split(',').map(|name| literal_pattern(name.trim())).collect();
    ["hostname".into(), "LIKE".into(), patterns.join("|")]
}

fn read_replicas(draft: &mut AppDraft<'_>) {
    let service = draft.service.clone();
    let (mode, replicas, scale) =
        (service.at("deploy.mode"), service.at("deploy.replicas"), service.get("scale"));
    match mode.text().as_deref() {
        Some("global") => {
            [replicas, scale]
                .iter()
                .for_each(|key| key.ignore("a global service has one task on each machine"));
            draft.app.per_agent = true;
            return;
        }
        None | Some("replicated" | "replicated-job") => {}
        Some(_) => mode.refuse("the modes are replicated, replicated-job and global"),
    }
    draft.app.instances = Some(replicas.count().or(scale.count()).unwrap_or(1));
    if service.get("x-autoscale").is_set() {
        draft.app.autoscale =
            Some(super::extensions::typed("autoscale", service.get("x-autoscale").value.clone()));
    }
}

fn read_resources(draft: &mut AppDraft<'_>) {
    let service = draft.service.clone();
    let amount = |keys: &[&str]| {
        let given: Vec<f64> = keys.iter().filter_map(|key| service.at(key).parsed("a number")).collect();
        given.into_iter().find(|amount| *amount > 0.0)
    };
    let mib = |bytes: f64| (bytes / f64::from(1 << 20)).ceil();
    let cpus_max = amount(&["deploy.resources.limits.cpus", "cpus"]);
    let mem_max = amount(&["deploy.resources.limits.memory", "mem_limit"]).map(mib);
    let cpus = amount(&["deploy.resources.reservations.cpus"]).unwrap_or(CPUS);
    let mem = amount(&["deploy.resources.reservations.memory", "mem_reservation"]).map_or(MEM, mib);
    draft.app.cpus = Some(cpus_max.map_or(cpus, |max| max.min(cpus)));
    // The weight would follow the reservation, and Docker's is that of one core.
    if cpus < 1.0 && !service.get("cpu_shares").is_set() {
        draft.parameter("cpu-shares", &DOCKER_CPU_SHARES.to_string());
    }
    draft.app.mem = Some(mem_max.map_or(mem, |max| max.min(mem)));
    let mem_limit = mem_max.map_or(MemoryLimit::Unlimited, MemoryLimit::Mib);
    draft.app.resource_limits = Limits { cpus: cpus_max, mem: Some(mem_limit) };
    service.get("memswap_limit").text().iter().for_each(|bytes| draft.parameter("memory-swap", bytes));
    for gpus in service.get("gpus").items() {
        read_gpus(draft, &gpus);
    }
    for device in service.at("deploy.resources.reservations.devices").items() {
        match device.get("capabilities").texts().iter().any(|capability| capability == "gpu") {
            true => read_gpus(draft, &device),
            false => device.refuse("only GPUs can be reserved; `devices` passes other devices"),
        }
    }
}

fn read_gpus(draft: &mut AppDraft<'_>, request: &Setting<'_>) {
    let (ids, count) = (request.get("device_ids").texts(), request.get("count").text());
    let value = match count.filter(|count| count != "-1") {
        _ if !ids.is_empty() => format!("device={}", ids.join(",")),
        count => count.unwrap_or_else(|| "all".to_owned()),
    };
    draft.parameter("gpus", &value);
    ["driver", "capabilities"].iter().for_each(|key| request.get(key).accept());
    request.warn(
        "passes the GPUs to Docker, but reserves none: add a constraint for the machines that have them",
    );
}

fn read_constraint(setting: &Setting<'_>) -> Option<[String; 3]> {
    let text = setting.text()?;
    let (is_equal, (name, value)) = match (text.split_once("=="), text.split_once("!=")) {
        (Some(parts), _) => (true, parts),
        (_, Some(parts)) => (false, parts),
        _ => {
            setting.reject("must be like node.labels.disk == ssd");
            return None;
        }
    };
    let (name, value) = (name.trim(), value.trim());
    let label = name.strip_prefix("node.labels.").or_else(|| name.strip_prefix("engine.labels."));
    let attribute = match (name, label) {
        (_, Some(label)) => label,
        ("node.hostname", _) => "hostname",
        ("node.platform.os", _) if is_equal == value.eq_ignore_ascii_case("linux") => return None,
        ("node.role", _) => {
            setting.ignore("any agent may run the service");
            return None;
        }
        _ => {
            setting.refuse("use node.hostname, or node.labels with the --attributes of agents");
            return None;
        }
    };
    Some([attribute.into(), if is_equal { "LIKE" } else { "UNLIKE" }.into(), literal_pattern(value)])
}
