//! What other programs call the fields of an app, for suggestions in place of unknown fields.

/// Names that Docker Compose, Kubernetes and Nomad have for fields of an app, and what is written here.
pub(crate) const OTHER_APP_NAMES: [(&str, &str); 23] = [
    ("image", "`\"container\": {\"docker\": {\"image\": ...}}`"),
    ("command", "`cmd`"),
    ("environment", "`env`"),
    ("memory", "`mem`"),
    ("resources", "`cpus` and `mem`"),
    ("replicas", "`instances`"),
    ("scale", "`instances`"),
    ("count", "`instances`"),
    ("deploy", "`instances`, `cpus` and `mem`"),
    ("depends_on", "`dependencies`"),
    ("hostPort", "`port` in `portDefinitions`, with `requirePorts`"),
    ("volumes", "`\"container\": {\"volumes\": [...]}`"),
    ("livenessProbe", "`healthChecks`"),
    ("readinessProbe", "`readinessChecks`"),
    ("nodeSelector", "`constraints`"),
    ("annotations", "`labels`"),
    ("meta", "`labels`"),
    ("artifact", "`fetch`"),
    ("strategy", "`upgradeStrategy`"),
    ("update", "`upgradeStrategy`"),
    ("stop_grace_period", "`taskKillGracePeriodSeconds`"),
    ("terminationGracePeriodSeconds", "`taskKillGracePeriodSeconds`"),
    ("kill_timeout", "`taskKillGracePeriodSeconds`"),
];
/// The same for fields of checks, volumes and containers.
const OTHER_INNER_NAMES: [(&str, &str); 6] = [
    ("periodSeconds", "`intervalSeconds`"),
    ("initialDelaySeconds", "`delaySeconds`"),
    ("failureThreshold", "`maxConsecutiveFailures`"),
    ("httpGet", "`portIndex` and `path`"),
    ("mountPath", "`containerPath`"),
    ("ports", "`portMappings`"),
];
/// Fields of Docker Compose that apps have no field for, and what takes their place.
pub(crate) const WITHOUT_FIELD: [(&str, &str); 2] = [
    ("build", "build the image before, and deploy with `--push`"),
    ("restart", r#"leave it out to always restart, or write `{"policy": "ON_FAILURE"}`"#),
];
/// Fields of Docker Compose, and the parameters of Docker that take their place.
pub(crate) const AS_PARAMETERS: [(&str, &str); 15] = [
    ("cap_add", "cap-add"),
    ("cap_drop", "cap-drop"),
    ("dns", "dns"),
    ("dns_search", "dns-search"),
    ("entrypoint", "entrypoint"),
    ("extra_hosts", "add-host"),
    ("group_add", "group-add"),
    ("hostname", "hostname"),
    ("init", "init"),
    ("pids_limit", "pids-limit"),
    ("read_only", "read-only"),
    ("shm_size", "shm-size"),
    ("stop_signal", "stop-signal"),
    ("sysctls", "sysctl"),
    ("working_dir", "workdir"),
];

/// Returns which of the `known` fields of an object other programs call `name`, in quotes.
pub(crate) fn fields_called(name: &str, known: &[&str]) -> Option<String> {
    let mut names = OTHER_APP_NAMES.iter().chain(&OTHER_INNER_NAMES);
    let (_, ours) = names.find(|(other, _)| *other == name)?;
    let first = ours.split('`').nth(1)?;
    known.contains(&first).then(|| ours.replace('`', "\""))
}

/// Returns what takes the place of a field that Docker Compose has and apps do not.
pub(crate) fn without_field(name: &str) -> Option<String> {
    let find = |table: &[(&str, &'static str)]| Some(table.iter().find(|(other, _)| *other == name)?.1);
    let parameter =
        |key| format!(r#""docker": {{"parameters": [{{"key": "{key}", "value": ...}}]}} sets it"#);
    find(&WITHOUT_FIELD).map(str::to_owned).or_else(|| find(&AS_PARAMETERS).map(parameter))
}
