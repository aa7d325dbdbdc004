//! What a container runs, its variables and labels, and the keys that are options of `docker run`.

use super::draft::AppDraft;
use super::setting::Setting;

/// Keys whose values are those of an option. Each element of a list or a map repeats the option.
const OPTIONS: &[(&str, &str)] = &[
    ("blkio_config.weight", "blkio-weight"),
    ("cap_add", "cap-add"),
    ("cap_drop", "cap-drop"),
    ("cgroup_parent", "cgroup-parent"),
    ("cpu_period", "cpu-period"),
    ("cpu_quota", "cpu-quota"),
    ("cpu_shares", "cpu-shares"),
    ("cpuset", "cpuset-cpus"),
    ("device_cgroup_rules", "device-cgroup-rule"),
    ("dns", "dns"),
    ("dns_opt", "dns-option"),
    ("dns_search", "dns-search"),
    ("domainname", "domainname"),
    ("extra_hosts", "add-host"),
    ("group_add", "group-add"),
    ("hostname", "hostname"),
    ("init", "init"),
    ("logging.driver", "log-driver"),
    ("logging.options", "log-opt"),
    ("mem_swappiness", "memory-swappiness"),
    ("oom_kill_disable", "oom-kill-disable"),
    ("oom_score_adj", "oom-score-adj"),
    ("pids_limit", "pids-limit"),
    ("deploy.resources.limits.pids", "pids-limit"),
    ("read_only", "read-only"),
    ("runtime", "runtime"),
    ("shm_size", "shm-size"),
    ("stdin_open", "interactive"),
    ("stop_signal", "stop-signal"),
    ("storage_opt", "storage-opt"),
    ("sysctls", "sysctl"),
    ("tmpfs", "tmpfs"),
    ("tty", "tty"),
    ("user", "user"),
    ("userns_mode", "userns"),
    ("uts", "uts"),
    ("working_dir", "workdir"),
];

const IGNORED: &[(&str, &str)] = &[
    ("annotations", "use `labels`"),
    ("cgroup", "containers get the default of each machine's Docker"),
    ("develop", "nothing watches files; `clusterctl compose up --build` deploys changes"),
    ("isolation", "it is for Windows"),
    ("x-caddy", "Gantry has its own load balancer; see `x-routes`"),
];

const REFUSED: &[(&str, &str)] = &[
    ("use_api_socket", "mount /var/run/docker.sock"),
    ("x-pre_deploy", "make it a service, and depend on it with `condition: service_completed_successfully`"),
];

/// Why a container cannot share a namespace with that of another service.
pub(super) const SHARED_NAMESPACE: &str =
    "services may run on different machines; containers that share namespaces are a pod";

pub(super) fn read(draft: &mut AppDraft<'_>) {
    let service = draft.service.clone();
    read_command(draft);
    for (name, value) in service.get("environment").entries() {
        draft.app.env.extend(value.text().map(|value| (name, value)));
    }
    for (name, value) in [service.get("labels").entries(), service.at("deploy.labels").entries()].concat() {
        if draft.app.labels.contains_key(&name) && name.starts_with("com.docker.compose.") {
            value.ignore("it tells which apps belong to the project");
        } else {
            draft.app.labels.insert(name, value.text().unwrap_or_default());
        }
    }
    service.get("labels").pairs().iter().for_each(|label| draft.parameter("label", label));
    for (key, option) in OPTIONS {
        service.at(key).pairs().iter().for_each(|value| draft.parameter(option, value));
    }
    ulimits(&service.get("ulimits")).iter().for_each(|limit| draft.parameter("ulimit", limit));
    read_rights(draft);
    read_hooks(draft);
    IGNORED.iter().for_each(|(key, reason)| service.get(key).ignore(reason));
    REFUSED.iter().for_each(|(key, reason)| service.get(key).refuse(reason));
    // Profiles have chosen the services, `up` never attaches, and the files of labels are in `labels`.
    ["profiles", "attach", "label_file"].iter().for_each(|key| service.get(key).accept());
}

/// Docker's option takes only the program. The other words of the entrypoint go before the command, which has the same effect.
fn read_command(draft: &mut AppDraft<'_>) {
    let entrypoint = draft.service.get("entrypoint");
    let mut words = entrypoint.texts().into_iter();
    if !entrypoint.value.is_null() {
        draft.parameter("entrypoint", &words.next().unwrap_or_default());
    }
    draft.app.args = words.chain(draft.service.get("command").texts()).collect();
}

fn read_hooks(draft: &mut AppDraft<'_>) {
    let hook = |hook: &Setting<'_>| {
        if hook.get("privileged").flag() {
            hook.get("privileged")
                .refuse("a hook has the rights of its service; give that `cap_add` or `privileged`");
        }
        let variables = hook.get("environment").entries().into_iter();
        spec::app::Hook {
            args: hook.get("command").texts(),
            user: hook.get("user").text(),
            working_dir: hook.get("working_dir").text(),
            env: variables.filter_map(|(name, value)| Some((name, value.text()?))).collect(),
        }
    };
    let [post_start, pre_stop] =
        ["post_start", "pre_stop"].map(|key| Vec::from_iter(draft.service.get(key).items().iter().map(hook)));
    let hooks = spec::app::Hooks { post_start, pre_stop };
    draft.app.hooks = (hooks != spec::app::Hooks::default()).then_some(hooks);
}

fn read_rights(draft: &mut AppDraft<'_>) {
    let service = draft.service.clone();
    draft.app.container.docker.privileged = service.get("privileged").flag();
    for key in ["ipc", "pid"] {
        match service.get(key).text() {
            Some(mode) if mode.contains(':') => service.get(key).refuse(SHARED_NAMESPACE),
            Some(mode) => draft.parameter(key, &mode),
            None => {}
        }
    }
    for option in service.get("security_opt").items() {
        let Some(text) = option.text() else { continue };
        match text.split_once(['=', ':']) {
            Some(("seccomp", profile)) if !["unconfined", "builtin"].contains(&profile) => {
                option.refuse("a seccomp profile can only be `unconfined` or `builtin`");
            }
            _ => draft.parameter("security-opt", &text),
        }
    }
    for device in service.get("devices").items() {
        let mut parts = ["source", "target", "permissions"].map(|key| device.get(key).text()).to_vec();
        // The name of a CDI device stands alone.
        if parts[0].as_ref().is_some_and(|source| !source.starts_with('/')) {
            parts.truncate(1);
        }
        draft.parameter("device", &parts.into_iter().flatten().collect::<Vec<_>>().join(":"));
    }
}

/// Returns limits as `name=soft:hard`.
pub(super) fn ulimits(limits: &Setting<'_>) -> Vec<String> {
    let limit = |(name, limit): (String, Setting<'_>)| {
        // Compose leaves out a limit of 0.
        let part = |key| limit.text().or_else(|| limit.get(key).text()).unwrap_or_else(|| "0".to_owned());
        format!("{name}={}:{}", part("soft"), part("hard"))
    };
    limits.entries().into_iter().map(limit).collect()
}
