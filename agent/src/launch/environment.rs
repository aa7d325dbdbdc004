//! Computes the environment of a task exactly as Marathon does (marathon.md section 4.1). Pure.
//!
//! Later sources override earlier ones: task context, then ports and `HOST`, then the app's own `env`. Tasks of jobs
//! and those with an index also have variables of Gantry.
//! Containers of pods have other variables, which override those of the definition.
//! References to secrets are not injected: Marathon leaves that to a plugin, and sets nothing without one.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;

use base::ids::TaskId;
use spec::app::{App, ContainerType, EnvValue, Pod};
use spec::job::InstanceIdentity;
use spec::task::task_ports::{TaskPort, task_ports};
use spec::task::template::TemplateContainer;

/// Longest label value and, less the prefix, longest label key that become variables (Marathon's 512).
const VARIABLE_LENGTH_MAX: usize = 512;
/// Length of `MARATHON_APP_LABEL_`.
const LABEL_PREFIX_LENGTH: usize = 19;

/// The input of [`environment`].
#[derive(Clone, Copy, Debug)]
pub struct EnvInput<'a> {
    /// The task.
    pub task: &'a TaskId,
    /// Its definition.
    pub app: &'a App,
    /// Allocated host ports, in the order of the declared ports that get one.
    pub host_ports: &'a [u16],
    /// `HOST`.
    pub hostname: &'a str,
    /// `MESOS_SANDBOX`: the path of the sandbox inside the task.
    pub sandbox: &'a str,
    /// `MESOS_SLAVE_ID`.
    pub agent: &'a str,
    /// `MESOS_FRAMEWORK_ID`.
    pub framework: &'a str,
    /// Prefix of port variables and `HOST` (Marathon's `--env_vars_prefix`); empty for none.
    pub prefix: &'a str,
    /// `GANTRY_ROLE` and others: which instance of a job with roles, or of an indexed app, the task is.
    pub identity: Option<&'a InstanceIdentity>,
    /// Which container this is, if the task has several.
    pub container: Option<TemplateContainer<'a>>,
}

/// The complete environment of a task.
pub fn environment(input: &EnvInput<'_>) -> BTreeMap<String, String> {
    let input = &EnvInput { task: &input.task.of_container(0), ..*input };
    let mut env = context(input);
    if input.task.run().is_some() {
        // With roles, the identity replaces it: it counts the restarts of the whole job.
        env.insert("GANTRY_ATTEMPT".to_owned(), input.task.incarnation.to_string());
    }
    env.extend(input.identity.into_iter().flat_map(identity));
    env.extend(input.identity.into_iter().filter(|_| input.app.members).flat_map(member_names));
    env.extend(labels(&input.app.labels));
    let own = input.app.env.iter().filter_map(|(name, value)| match value {
        EnvValue::Plain(text) => Some((name.clone(), text.clone())),
        EnvValue::Secret { .. } => None,
    });
    let task_ports = task_ports(input.task, input.app, input.host_ports);
    if let Some(container) = input.container
        && let Some(pod) = container.pod()
    {
        env.retain(|name, _| !name.starts_with("MARATHON_APP_RESOURCE_"));
        return own
            .chain(env)
            .chain(pod_context(input, container.name))
            .chain(endpoints(pod, &task_ports, input.prefix))
            .collect();
    }
    let mut prefixed = ports(&task_ports);
    prefixed.insert("HOST".to_owned(), input.hostname.to_owned());
    let prefixed = prefixed.into_iter().filter(|_| !input.app.plain_env);
    env.extend(prefixed.map(|(name, value)| (format!("{}{name}", input.prefix), value)));
    env.extend(own);
    env
}

fn pod_context(input: &EnvInput<'_>, container: &str) -> [(String, String); 8] {
    let (app, instance) = (input.app, input.task.instance.to_string());
    [
        ("HOST", input.hostname.to_owned()),
        ("MESOS_TASK_ID", input.task.with_container_name(container)),
        ("MESOS_EXECUTOR_ID", format!("instance-{}", instance.replacen(".instance-", ".", 1))),
        ("MARATHON_CONTAINER_ID", container.to_owned()),
        ("MARATHON_CONTAINER_RESOURCE_CPUS", java_double(app.cpus)),
        ("MARATHON_CONTAINER_RESOURCE_MEM", java_double(app.mem)),
        ("MARATHON_CONTAINER_RESOURCE_DISK", java_double(app.disk)),
        ("MARATHON_CONTAINER_RESOURCE_GPUS", app.gpus.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
}

/// Returns the variables of the endpoints of all containers of a pod.
fn endpoints(pod: &Pod, ports: &[TaskPort<'_>], prefix: &str) -> BTreeMap<String, String> {
    let mut env = BTreeMap::new();
    for endpoint in pod.all_containers().flat_map(|container| &container.endpoints) {
        let Some(port) = ports.iter().find(|port| port.declared.name == Some(&endpoint.name)) else {
            continue;
        };
        // A pod that names no network has that of the host, and may declare container ports all the same.
        let inside = port.declared.container_port.map(|_| port.declared_port()).or(endpoint.container_port);
        let name = spec::app::pod::endpoint_in_variables(&endpoint.name);
        for (kind, number) in
            [("ENDPOINT", inside.or(port.host)), ("EP_HOST", port.host), ("EP_CONTAINER", inside)]
        {
            env.extend(
                number.map(|number| (format!("{}{kind}_{name}", prefix.to_uppercase()), number.to_string())),
            );
        }
    }
    env
}

fn context(input: &EnvInput<'_>) -> BTreeMap<String, String> {
    let app = input.app;
    let task = input.task.to_string();
    let mut env = vec![
        ("MESOS_TASK_ID", task.clone()),
        ("MESOS_EXECUTOR_ID", task),
        ("MESOS_SLAVE_ID", input.agent.to_owned()),
        ("MESOS_FRAMEWORK_ID", input.framework.to_owned()),
        ("MESOS_SANDBOX", input.sandbox.to_owned()),
        ("MARATHON_APP_ID", app.id.to_string()),
        ("MARATHON_APP_VERSION", app.version.to_string()),
        ("MARATHON_APP_RESOURCE_CPUS", java_double(app.cpus)),
        ("MARATHON_APP_RESOURCE_MEM", java_double(app.mem)),
        ("MARATHON_APP_RESOURCE_DISK", java_double(app.disk)),
        ("MARATHON_APP_RESOURCE_GPUS", app.gpus.to_string()),
        // Group roles are not enforced here: `enforceRole` has no effect.
        ("MARATHON_APP_ENFORCE_GROUP_ROLE", "FALSE".to_owned()),
    ];
    env.extend(docker_image(app).map(|image| ("MARATHON_APP_DOCKER_IMAGE", image.to_owned())));
    env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The variables by which the instances of a job find their part of the work, and each other.
fn identity(identity: &InstanceIdentity) -> [(String, String); 6] {
    let InstanceIdentity { role, index, count, rank, size, attempt } = identity;
    [
        ("ROLE", role.to_string()),
        ("INDEX", index.to_string()),
        ("COUNT", count.to_string()),
        ("RANK", rank.to_string()),
        ("SIZE", size.to_string()),
        ("ATTEMPT", attempt.to_string()),
    ]
    .map(|(name, value)| (format!("GANTRY_{name}"), value))
}

/// The names that a member and all members have on the cluster network.
fn member_names(identity: &InstanceIdentity) -> [(String, String); 2] {
    let name = |index: u32| format!("{}-{}", identity.role, index + 1);
    let all = Vec::from_iter((0..identity.count).map(name)).join(",");
    [("GANTRY_MEMBER".to_owned(), name(identity.index)), ("GANTRY_MEMBERS".to_owned(), all)]
}

/// The image of a DOCKER container; images of Mesos' own containerizer do not set the variable.
fn docker_image(app: &App) -> Option<&str> {
    let container = app.container.as_ref().filter(|container| container.kind == ContainerType::Docker)?;
    container.docker.as_ref().map(|docker| docker.image.as_str())
}

/// Returns the variables of labels. Of several labels with the same variable the last by name counts, on every machine and
/// after every change; with Marathon it depends on the number of labels (marathon.md section 4.1).
fn labels(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let valid: BTreeMap<String, &String> = labels
        .iter()
        .filter(|(key, value)| {
            key.chars().count() < VARIABLE_LENGTH_MAX - LABEL_PREFIX_LENGTH
                && value.chars().count() < VARIABLE_LENGTH_MAX
        })
        .map(|(key, value)| (variable_of_label(key), value))
        .collect();
    let names = valid.keys().map(String::as_str).collect::<Vec<_>>().join(" ");
    let mut env: BTreeMap<String, String> =
        valid.iter().map(|(key, value)| (format!("MARATHON_APP_LABEL_{key}"), (*value).clone())).collect();
    env.insert("MARATHON_APP_LABELS".to_owned(), names);
    env
}

/// Replaces each run of characters that variable names must not have by one `_`, and converts to upper case.
fn variable_of_label(key: &str) -> String {
    let mut name = String::with_capacity(key.len());
    let mut in_run = false;
    for c in key.chars() {
        let allowed = c.is_ascii_alphanumeric() || c == '_';
        if allowed {
            name.push(c.to_ascii_uppercase());
        } else if !in_run {
            name.push('_');
        }
        in_run = !allowed;
    }
    name
}

fn ports(ports: &[TaskPort<'_>]) -> BTreeMap<String, String> {
    let mut env = BTreeMap::new();
    if ports.is_empty() {
        return env;
    }
    for (index, port) in ports.iter().enumerate() {
        let value = port.published.to_string();
        env.insert(format!("PORT{index}"), value.clone());
        env.insert(format!("PORT_{}", port.declared_port()), value.clone());
        // Only converted to upper case; hyphens stay, as in Marathon.
        env.extend(port.declared.name.map(|name| (format!("PORT_{}", name.to_uppercase()), value)));
    }
    let assigned = ports.iter().filter_map(|port| port.host);
    let generated = ports.iter().filter(|port| port.is_generated()).map(|port| port.published);
    let all: Vec<String> = assigned.chain(generated).map(|port| port.to_string()).collect();
    env.extend(all.first().map(|port| ("PORT".to_owned(), port.clone())));
    env.insert("PORTS".to_owned(), all.join(","));
    env
}

/// Formats like `Double.toString` of the JVM: `1.0`, `0.1`, and `1.0E7` or `1.0E-4` outside of [10^-3, 10^7).
fn java_double(value: f64) -> String {
    let magnitude = value.abs();
    if magnitude == 0.0 || (1e-3..1e7).contains(&magnitude) || !value.is_finite() {
        return format!("{value:?}");
    }
    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text.replace('e', "E"),
    }
}

#[cfg(test)]
#[path = "environment_tests.rs"]
pub(crate) mod tests;
