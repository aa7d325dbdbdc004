//! Describes each field of a pod for people and programs. Those that an app has too are described there.

use serde_json::{Value, json};

use crate::validation::features::Features;
use crate::validation::field::FieldKind::{Choice, Flag, Integer, Number, Object, Text};
use crate::validation::field::{self, Field, schema_at};

const FIELDS: &[Field] = &[
    Field("id", Text, "Required. The name, a path such as `/shop/web`. No app may have the same one."),
    Field("user", Text, "The user of the containers that name none."),
    Field("containers[]", Object, "Required. The containers, which start and end together on one agent."),
    Field("containers[].name", Text, "Required. Its name, unique in the pod."),
    Field("containers[].exec", Object, "What runs; without it, the program of the image."),
    Field("containers[].exec.overrideEntrypoint", Flag, "Runs `argv` in place of the image's entrypoint."),
    Field("containers[].image", Object, "The image; without it the command is a process of the machine."),
    Field("containers[].image.kind", Choice(&["DOCKER"]), "Required. The kind of image."),
    Field("containers[].image.id", Text, "Required. The name of the image."),
    Field(
        "containers[].image.forcePull",
        Flag,
        "Asks the registry for a newer image for each new version, even if the machine has one.",
    ),
    Field("containers[].image.labels.*", Text, "Stored, without an effect."),
    Field("containers[].user", Text, "The user as whom the command runs."),
    Field("containers[].resources", Object, "Required. What is reserved for the container."),
    Field("containers[].resources.cpus", Number, "Cores."),
    Field("containers[].resources.mem", Number, "Memory in MiB. A container that uses more is killed."),
    Field("containers[].resources.disk", Number, "Space for its files, in MiB; 0 is no limit."),
    Field("containers[].resources.gpus", Integer, "GPUs."),
    Field("containers[].endpoints[]", Object, "Its ports."),
    Field("containers[].endpoints[].name", Text, "Required. The name, unique in the pod; also in DNS."),
    Field("containers[].endpoints[].containerPort", Integer, "The port in a network of the pod's own."),
    Field("containers[].endpoints[].hostPort", Integer, "The port of the machine; 0 is any free one."),
    Field("containers[].endpoints[].protocol[]", Text, "`tcp`, `udp` or both. Other names count as `tcp`."),
    Field("containers[].endpoints[].labels.*", Text, "Texts of your own."),
    Field("containers[].endpoints[].networkNames[]", Text, "Stored, without an effect."),
    Field(
        "containers[].healthCheck",
        Object,
        "Has one of `http`, `tcp` and `exec`. An instance that fails it is replaced.",
    ),
    Field("containers[].healthCheck.http", Object, "A request; a status from 200 to 399 is healthy."),
    Field(
        "containers[].healthCheck.http.endpoint",
        Text,
        "Required. The name of an endpoint of the container.",
    ),
    Field("containers[].healthCheck.http.path", Text, "What is asked for, `/` without it."),
    Field("containers[].healthCheck.http.scheme", Choice(&["HTTP", "HTTPS"]), "How the container is asked."),
    Field("containers[].healthCheck.tcp", Object, "A connection."),
    Field(
        "containers[].healthCheck.tcp.endpoint",
        Text,
        "Required. The name of an endpoint of the container.",
    ),
    Field("containers[].healthCheck.delaySeconds", Integer, "Time from the start to the first check."),
    Field(
        "containers[].healthCheck.maxConsecutiveFailures",
        Integer,
        "The instance is replaced after so many failures.",
    ),
    Field("containers[].volumeMounts[]", Object, "The volumes that the container sees."),
    Field("containers[].volumeMounts[].name", Text, "Required. The name of an entry of `volumes`."),
    Field(
        "containers[].volumeMounts[].mountPath",
        Text,
        "Required. The path; a relative one is in the sandbox.",
    ),
    Field("containers[].volumeMounts[].readOnly", Flag, "Whether the container may only read."),
    Field(
        "containers[].lifecycle.killGracePeriodSeconds",
        Number,
        "Time from SIGTERM to SIGKILL; 3 without it, or 30 with a writable volume.",
    ),
    Field(
        "initContainers[]",
        Object,
        "Containers that run to success, in order, before the others start. They are written like those, without `endpoints` and \
         `healthCheck`, and reserve 0.1 cores and 32 MiB by default. Marathon does not have this field.",
    ),
    Field(
        "sidecars[]",
        Object,
        "Containers that start just before `containers`, and are stopped when those have ended. They are written like \
         `initContainers`. Marathon does not have this field.",
    ),
    Field("volumes[]", Object, "Directories of the containers. One with only a name ends with the instance."),
    Field("volumes[].name", Text, "Required. The name, unique in the pod."),
    Field("volumes[].host", Text, "A directory of the machine."),
    Field("volumes[].secret", Text, "The name of an entry of `secrets`."),
    Field("scaling.kind", Choice(&["fixed"]), "The only kind."),
    Field("scaling.instances", Integer, "Number of instances; 0 suspends the pod."),
    Field(
        "scheduling.backoff.backoff",
        Number,
        "Pause in seconds before an instance that has failed is started again.",
    ),
    Field("scheduling.backoff.maxLaunchDelay", Number, "Longest such pause."),
    Field("scheduling.placement.constraints[]", Object, "Which agents take the instances."),
    Field("scheduling.placement.constraints[].fieldName", Text, "Required. An attribute, or `hostname`."),
    Field(
        "scheduling.placement.constraints[].operator",
        Choice(&["UNIQUE", "CLUSTER", "GROUP_BY", "LIKE", "UNLIKE", "MAX_PER", "IS"]),
        "Required. As in the constraints of an app.",
    ),
    Field("scheduling.placement.constraints[].value", Text, "The value of the operator."),
    Field("executorResources", Object, "Reserved for each instance, beside what its containers reserve."),
    Field("executorResources.cpus", Number, "Cores."),
    Field("executorResources.mem", Number, "Memory in MiB."),
    Field("executorResources.disk", Number, "Disk in MiB."),
    Field("legacySharedCgroups", Flag, "Stored, without an effect. It rules out `resourceLimits`."),
];

/// The other fields, each with its path in an app.
const AS_IN_APPS: &[(&str, &str)] = &[
    ("containers[].exec.command", "check.exec.command"),
    ("containers[].image.pullConfig", "container.docker.pullConfig"),
    ("containers[].healthCheck.exec", "check.exec"),
    ("containers[].healthCheck.gracePeriodSeconds", "healthChecks[].gracePeriodSeconds"),
    ("containers[].healthCheck.intervalSeconds", "healthChecks[].intervalSeconds"),
    ("containers[].healthCheck.timeoutSeconds", "healthChecks[].timeoutSeconds"),
    ("containers[].environment", "env"),
    ("containers[].artifacts", "fetch"),
    ("containers[].files", "files"),
    ("containers[].resourceLimits", "resourceLimits"),
    ("containers[].labels", "labels"),
    ("containers[].tty", "tty"),
    ("containers[].linuxInfo", "container.linuxInfo"),
    ("volumes[].persistent", "container.volumes[].persistent"),
    ("scheduling.backoff.backoffFactor", "backoffFactor"),
    ("scheduling.placement.acceptedResourceRoles", "acceptedResourceRoles"),
    ("scheduling.upgrade", "upgradeStrategy"),
    ("scheduling.killSelection", "killSelection"),
    ("scheduling.unreachableStrategy", "unreachableStrategy"),
    ("environment", "env"),
    ("secrets", "secrets"),
    ("networks", "networks"),
    ("labels", "labels"),
    ("role", "role"),
    ("linuxInfo.ipcInfo", "container.linuxInfo.ipcInfo"),
    ("autoscale", "autoscale"),
    ("mirror", "mirror"),
    ("failover", "failover"),
    ("perAgent", "perAgent"),
    ("priority", "priority"),
    ("indexed", "indexed"),
    ("routes", "routes"),
    ("taskKillDelaySeconds", "taskKillDelaySeconds"),
    ("version", "version"),
];

/// Returns where a pod has a field of this name. Resources are meant as those of a container.
pub(in crate::app) fn place_of(name: &str) -> Option<&'static str> {
    let paths = FIELDS.iter().map(|Field(path, ..)| *path).chain(AS_IN_APPS.iter().map(|(path, _)| *path));
    field::place_of(name, paths.filter(|path| !path.starts_with("executorResources.")))
}

/// Returns the JSON Schema of a pod, with the defaults.
pub fn json_schema() -> Value {
    let (mut schema, mut of_app) = (field::json_schema(FIELDS), crate::app::fields::json_schema());
    schema["required"] = json!(["id", "containers"]);
    for (path, in_app) in AS_IN_APPS {
        *schema_at(&mut schema, path) = schema_at(&mut of_app, in_app).clone();
    }
    let check = json!({"http": {"endpoint": "a"}});
    let container = json!({"name": "a", "resources": {}, "endpoints": [{"name": "a"}], "healthCheck": check});
    let example = json!({"id": "/a", "containers": [container]});
    if let Ok(pod) = super::create(&example, &Features::default()) {
        let mut shown = super::document(&pod);
        shown["version"].take();
        field::add_defaults(&mut schema, Some(&example), &shown);
    }
    schema
}
