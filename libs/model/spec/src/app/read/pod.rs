//! Parses the document of a pod into a [`RawApp`] whose `pod` is set. What it has in common with an app is in the fields of
//! that, so the same defaults and rules apply.

use std::collections::BTreeMap;

use serde_json::Value;

use super::grammar::*;
use super::json::{JsonErrors, JsonNode, JsonObject, POD};
use super::*;
use crate::app::normalize::finish;

const OPERATORS: [Operator; 7] = {
    use Operator::*;
    [Unique, Cluster, GroupBy, Like, Unlike, MaxPer, Is]
};
const VARIABLE_NAME_BYTES_MAX: usize = 254;

/// The list that a container is in. Only the first one is Marathon's; in the others less has to be written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ContainerList {
    Containers,
    /// The init containers or the sidecars of a pod.
    Auxiliary,
    OfJob,
}

/// Whether a document describes a pod: it has a list of `containers`, and nothing that an app runs.
pub fn is_pod_document(document: &Value) -> bool {
    document["containers"].is_array() && !names_own_command(document)
}

/// Whether a document says what an app runs.
pub(in crate::app) fn names_own_command(document: &Value) -> bool {
    ["cmd", "args", "container"].into_iter().any(|field| !document[field].is_null())
}

/// Parses a pod. With `id` the document needs none, and its own is ignored.
pub(in crate::app) fn document(document: &Value, id: Option<&str>) -> Result<RawApp, Violations> {
    let errors = JsonErrors::default();
    let raw = pod(JsonNode::root(document, &errors), id);
    errors.into_result(raw)
}

/// Returns the fields of the document of a pod that have no effect, since no pod has them.
pub fn unknown_fields(document: &Value) -> Vec<Violation> {
    let errors = JsonErrors::with_unknown_fields();
    pod(JsonNode::root(document, &errors), None);
    errors.into_unknown()
}

/// Parses the sidecars or init containers of a job, which has no unknown fields. Paths begin at the list.
pub(crate) fn containers_of_job(list: &Value) -> Result<Vec<PodContainer>, Vec<Violation>> {
    let errors = JsonErrors::with_unknown_fields();
    let read = |node| Some(container(node, ContainerList::OfJob)?.0);
    let containers = JsonNode::root(list, &errors).describing("a container").list(read);
    let found = errors.into_all();
    containers.filter(|_| found.is_empty()).ok_or(found)
}

/// Handles the key `pod` in the document of an app. Responses have it, and without it they would describe an app that runs nothing.
pub(in crate::app) fn in_app(node: JsonNode<'_>) -> Option<Box<Pod>> {
    if node.value()["containers"].is_array() {
        return node
            .error("is how responses show a pod: send the pod's own document, which has `containers`");
    }
    node.unknown();
    None
}

pub(super) fn pod(node: JsonNode<'_>, id: Option<&str>) -> Option<RawApp> {
    let object = node.describing(POD).object()?;
    let id = match id {
        Some(id) => {
            object.optional("id", path_id);
            Some(id.to_owned())
        }
        None => object.required("id", path_id),
    };
    let list = |kind| move |node: JsonNode<'_>| node.list(|node| container(node, kind));
    let init = object.optional("initContainers", list(ContainerList::Auxiliary));
    let others = object.required("containers", |node| not_empty(node, list(ContainerList::Containers)));
    let names_init_containers = init.is_some();
    let (init_containers, mut container_limits): (Vec<_>, Vec<_>) = init.into_iter().flatten().unzip();
    let (containers, limits): (Vec<_>, Vec<_>) = others.into_iter().flatten().unzip();
    container_limits.extend(limits);
    let sidecars = object.optional("sidecars", list(ContainerList::Auxiliary));
    let names_sidecars = sidecars.is_some();
    let (sidecars, limits): (Vec<_>, Vec<_>) = sidecars.into_iter().flatten().unzip();
    container_limits.extend(limits);
    let networks = object.optional("networks", |node| node.list(network::network));
    let pod = Pod {
        init_containers,
        containers,
        sidecars,
        main: None,
        volumes: object.optional("volumes", |node| node.list(pod_volume)).unwrap_or_default(),
        linux_info: object
            .optional("linuxInfo", container::linux_info)
            .filter(|it| it.seccomp.is_some() || it.ipc_info.is_some()),
        legacy_shared_cgroups: object.optional("legacySharedCgroups", JsonNode::flag) == Some(true),
        omits_networks: networks.as_ref().is_none_or(Vec::is_empty),
    };
    // Responses have it, and the masters set it.
    object.get("pushedImages");
    let indexed = object.optional("indexed", JsonNode::flag);
    let scheduled = object.optional("scheduling", |node| scheduling(node, indexed == Some(true)));
    Some(RawApp {
        id,
        pod: Some(Box::new(pod)),
        container_limits,
        names_init_containers,
        names_sidecars,
        networks,
        indexed,
        env: object.optional("environment", environment),
        executor_resources: object.optional("executorResources", executor_resources),
        instances: object.optional("scaling", scaling),
        labels: object.optional("labels", labels),
        autoscale: object.optional("autoscale", lifecycle::autoscale),
        mirror: object.optional("mirror", lifecycle::mirror),
        failover: object.optional("failover", lifecycle::failover),
        per_agent: object.optional("perAgent", JsonNode::flag),
        priority: object.optional("priority", JsonNode::priority),
        role: object.optional("role", non_empty),
        routes: object.optional("routes", route::routes),
        secrets: object.optional("secrets", |node| node.map(secret)),
        task_kill_delay_seconds: object.optional("taskKillDelaySeconds", count),
        user: object.optional("user", JsonNode::text),
        version: object.optional("version", timestamp),
        ..scheduled.unwrap_or_default()
    })
}

fn not_empty<'a, T>(node: JsonNode<'a>, read: impl FnOnce(JsonNode<'a>) -> Option<T>) -> Option<T> {
    if node.value().as_array().is_some_and(Vec::is_empty) {
        node.error("error.minLength")
    } else {
        read(node)
    }
}

fn scaling(node: JsonNode<'_>) -> Option<u32> {
    let scaling = node.object()?;
    scaling.ignore(&["maxInstances"]);
    scaling.optional("kind", |node| node.choice(&[("fixed", ())]));
    scaling.optional("instances", count)
}

fn scheduling(node: JsonNode<'_>, is_indexed: bool) -> Option<RawApp> {
    let scheduling = node.object()?;
    let mut raw = RawApp {
        upgrade_strategy: scheduling.optional("upgrade", |node| capacities(node, is_indexed)),
        release: release(&scheduling, "upgrade"),
        kill_selection: scheduling.optional("killSelection", |node| node.choice(KILL_SELECTIONS)),
        unreachable_strategy: scheduling.optional("unreachableStrategy", unreachable),
        stop_after_seconds: stop_after(&scheduling),
        ..RawApp::default()
    };
    if let Some(backoff) = scheduling.optional("backoff", JsonNode::object) {
        let seconds = |name| backoff.optional(name, amount).map(|seconds| seconds.ceil() as u32);
        raw.backoff_seconds = seconds("backoff");
        raw.backoff_factor = backoff.optional("backoffFactor", amount);
        raw.max_launch_delay_seconds = seconds("maxLaunchDelay");
    }
    if let Some(placement) = scheduling.optional("placement", JsonNode::object) {
        raw.constraints = placement.optional("constraints", |node| node.set(constraint));
        let roles = placement.optional("acceptedResourceRoles", |node| node.set(JsonNode::text));
        raw.accepted_resource_roles = roles.filter(|roles| !roles.is_empty());
    }
    Some(raw)
}

/// Parses Marathon's part of `upgrade`; `None` if it contains only fields of ours. Unlike in apps, each number has a default.
fn capacities(node: JsonNode<'_>, is_indexed: bool) -> Option<UpgradeStrategy> {
    let upgrade = node.object()?;
    let [over, healthy] = [OVER_CAPACITY, HEALTH_CAPACITY].map(|name| upgrade.optional(name, fraction));
    let ours = RELEASE_FIELDS.into_iter().filter_map(|name| upgrade.get(name)).count();
    let over_default = if is_indexed { 0.0 } else { 1.0 };
    (ours == 0 || over.or(healthy).is_some())
        .then(|| UpgradeStrategy::new(over.unwrap_or(over_default), healthy.unwrap_or(1.0)))
}

/// Parses a constraint into the form that those of apps have.
fn constraint(node: JsonNode<'_>) -> Option<Vec<String>> {
    let constraint = node.object()?;
    let field = constraint.required("fieldName", JsonNode::text);
    let operator = constraint.required("operator", |node| node.choice(&OPERATORS.map(|it| (it.name(), it))));
    let value = constraint.optional("value", JsonNode::text);
    Some([field?, operator?.name().to_owned()].into_iter().chain(value).collect())
}

fn environment(node: JsonNode<'_>) -> Option<BTreeMap<String, EnvValue>> {
    node.map(|node| {
        let name = node.key().as_bytes();
        let is_name = name.first().is_some_and(|first| !first.is_ascii_digit())
            && name.len() <= VARIABLE_NAME_BYTES_MAX
            && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        if is_name { env_value(node) } else { node.error("error.pattern") }
    })
}

fn pod_volume(node: JsonNode<'_>) -> Option<PodVolume> {
    let volume = node.object()?;
    Some(PodVolume {
        name: volume.required("name", part_name).unwrap_or_default(),
        host: volume.optional("host", non_empty),
        secret: volume.optional("secret", non_empty),
        persistent: volume.optional("persistent", volume::persistent_info),
    })
}

/// Parses a container, and its limits as they are written: a wrong text there violates a rule, and not the shape.
fn container(node: JsonNode<'_>, list: ContainerList) -> Option<(PodContainer, Option<RawLimits>)> {
    let object = node.object()?;
    let limits = object.optional("resourceLimits", limits);
    let container = PodContainer {
        name: object.required("name", part_name).unwrap_or_default(),
        exec: object.optional("exec", exec),
        resources: resources(&object, list),
        resource_limits: limits.clone().and_then(|limits| finish::limits(limits).ok()),
        endpoints: object.optional("endpoints", |node| node.list(endpoint)).unwrap_or_default(),
        image: object.optional("image", |node| image(node, list)),
        environment: object.optional("environment", environment).unwrap_or_default(),
        user: object.optional("user", JsonNode::text),
        health_check: object.optional("healthCheck", health_check),
        volume_mounts: object.optional("volumeMounts", |node| node.list(mount)).unwrap_or_default(),
        artifacts: object.optional("artifacts", |node| node.list(artifact)).unwrap_or_default(),
        files: object.optional("files", super::files::files).unwrap_or_default(),
        labels: object.optional("labels", labels).unwrap_or_default(),
        lifecycle: object.optional("lifecycle", lifecycle),
        tty: object.optional("tty", JsonNode::flag),
        linux_info: object.optional("linuxInfo", container::linux_info),
    };
    if list == ContainerList::Containers {
        object.ignore(&["check"]);
        return Some((container, limits));
    }
    for (name, is_refused) in [
        ("endpoints", !container.endpoints.is_empty()),
        ("healthCheck", container.health_check.is_some()),
        ("resourceLimits", limits.is_some() && list == ContainerList::OfJob),
    ] {
        if is_refused {
            object.field_error::<()>(name, "is not supported in this kind of container");
        }
    }
    Some((container, limits))
}

fn resources(container: &JsonObject<'_>, list: ContainerList) -> ContainerResources {
    let (given, cpus, mem) = match list {
        ContainerList::Containers => (container.required("resources", JsonNode::object), 1.0, 128.0),
        _ => (container.optional("resources", JsonNode::object), 0.1, 32.0),
    };
    let named = |name| given.as_ref()?.optional(name, amount);
    ContainerResources {
        cpus: named("cpus").unwrap_or(cpus),
        mem: named("mem").unwrap_or(mem),
        disk: named("disk").unwrap_or(0.0),
        gpus: given.as_ref().and_then(|given| given.optional("gpus", count)).unwrap_or(0),
    }
}

fn exec(node: JsonNode<'_>) -> Option<ContainerExec> {
    let exec = node.object()?;
    let override_entrypoint = exec.optional("overrideEntrypoint", JsonNode::flag);
    Some(ContainerExec { command: exec.required("command", command)?, override_entrypoint })
}

fn command(node: JsonNode<'_>) -> Option<ExecCommand> {
    let command = checks::exec_command(node.clone())?;
    if matches!(command, ExecCommand::Argv { .. }) && node.value()["argv"] == Value::Array(Vec::new()) {
        return node.object()?.field_error("argv", "error.minLength");
    }
    Some(command)
}

fn endpoint(node: JsonNode<'_>) -> Option<PodEndpoint> {
    let endpoint = node.object()?;
    Some(PodEndpoint {
        name: endpoint.required("name", part_name).unwrap_or_default(),
        container_port: endpoint.optional("containerPort", port),
        host_port: endpoint.optional("hostPort", port),
        protocol: endpoint.optional("protocol", texts).unwrap_or_default(),
        labels: endpoint.optional("labels", labels).unwrap_or_default(),
        network_names: endpoint.optional("networkNames", |node| node.list(network_name)).unwrap_or_default(),
    })
}

fn image(node: JsonNode<'_>, list: ContainerList) -> Option<PodImage> {
    let image = node.object()?;
    // Marathon's own examples have it.
    image.ignore(&["force"]);
    let kind = |node: JsonNode<'_>| node.choice(&[("DOCKER", PodImageKind::Docker)]);
    let kind = match list {
        ContainerList::Containers => image.required("kind", kind),
        _ => image.optional("kind", kind),
    };
    Some(PodImage {
        kind: kind.unwrap_or_default(),
        id: image.required("id", short_text).unwrap_or_default(),
        pull_config: image.optional("pullConfig", container::pull_config),
        force_pull: image.optional("forcePull", JsonNode::flag),
        labels: image.optional("labels", labels).unwrap_or_default(),
    })
}

fn health_check(node: JsonNode<'_>) -> Option<PodHealthCheck> {
    let check = node.object()?;
    let number = |name, default| check.optional(name, count).unwrap_or(default);
    let tcp = |node: JsonNode<'_>| node.object()?.required("endpoint", part_name);
    let exec = |node: JsonNode<'_>| node.object()?.required("command", command);
    Some(PodHealthCheck {
        http: check.optional("http", http_check),
        tcp: check.optional("tcp", tcp).map(|endpoint| TcpEndpointCheck { endpoint }),
        exec: check.optional("exec", exec).map(|command| ExecCheck { command }),
        grace_period_seconds: number("gracePeriodSeconds", 300),
        interval_seconds: number("intervalSeconds", 60),
        max_consecutive_failures: number("maxConsecutiveFailures", 3),
        timeout_seconds: number("timeoutSeconds", 20),
        delay_seconds: number("delaySeconds", 15),
    })
}

fn http_check(node: JsonNode<'_>) -> Option<HttpEndpointCheck> {
    let check = node.object()?;
    Some(HttpEndpointCheck {
        endpoint: check.required("endpoint", part_name).unwrap_or_default(),
        path: check.optional("path", short_text),
        scheme: check.optional("scheme", |node| node.choice(checks::SCHEMES)).unwrap_or(HttpScheme::Http),
    })
}

fn mount(node: JsonNode<'_>) -> Option<VolumeMount> {
    let mount = node.object()?;
    Some(VolumeMount {
        name: mount.required("name", part_name).unwrap_or_default(),
        mount_path: mount.required("mountPath", short_text).unwrap_or_default(),
        read_only: mount.optional("readOnly", JsonNode::flag) == Some(true),
    })
}

fn lifecycle(node: JsonNode<'_>) -> Option<ContainerLifecycle> {
    let kill_grace_period_seconds = node.object()?.optional("killGracePeriodSeconds", amount);
    Some(ContainerLifecycle { kill_grace_period_seconds })
}
