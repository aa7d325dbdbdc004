//! Applies `container.docker.parameters`: options of `docker run`, which set the same fields of the request
//! as Docker's own client does. Pure.
//!
//! Two kinds of options are not supported: those that conflict with the agent's control of the container
//! (name, detach), and those that read files of the machine on which `docker run` is called. An unsupported
//! option is an error that names it; none is ignored silently.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod setters;
mod values;

use bollard::models::ContainerCreateBody;
use spec::app::DockerParameter;

/// Applies the value of one option to the request.
type Setter = fn(&mut ContainerCreateBody, &str) -> Result<(), String>;

/// All supported options. If an option is repeated, a list gets another entry and a single value is replaced,
/// as on the command line.
const TABLE: &[(&str, Setter)] = &[
    ("add-host", setters::extra_host),
    ("blkio-weight", |body, value| setters::parsed(&mut setters::host(body).blkio_weight, value)),
    ("cap-add", |body, value| setters::push(&mut setters::host(body).cap_add, value)),
    ("cap-drop", |body, value| setters::push(&mut setters::host(body).cap_drop, value)),
    ("cgroup-parent", |body, value| setters::text(&mut setters::host(body).cgroup_parent, value)),
    ("cpu-period", |body, value| setters::parsed(&mut setters::host(body).cpu_period, value)),
    ("cpu-quota", |body, value| setters::parsed(&mut setters::host(body).cpu_quota, value)),
    ("cpu-shares", |body, value| setters::parsed(&mut setters::host(body).cpu_shares, value)),
    ("cpus", setters::cpus),
    ("cpuset-cpus", |body, value| setters::text(&mut setters::host(body).cpuset_cpus, value)),
    ("cpuset-mems", |body, value| setters::text(&mut setters::host(body).cpuset_mems, value)),
    ("device", setters::device),
    ("device-cgroup-rule", |body, value| setters::push(&mut setters::host(body).device_cgroup_rules, value)),
    ("dns", |body, value| setters::push(&mut setters::host(body).dns, value)),
    ("dns-opt", |body, value| setters::push(&mut setters::host(body).dns_options, value)),
    ("dns-option", |body, value| setters::push(&mut setters::host(body).dns_options, value)),
    ("dns-search", |body, value| setters::push(&mut setters::host(body).dns_search, value)),
    ("domainname", |body, value| setters::text(&mut body.domainname, value)),
    ("entrypoint", |body, value| setters::list_of_one(&mut body.entrypoint, value)),
    ("env", setters::env),
    ("expose", setters::expose),
    ("gpus", setters::gpus),
    ("group-add", |body, value| setters::push(&mut setters::host(body).group_add, value)),
    ("hostname", |body, value| setters::text(&mut body.hostname, value)),
    ("init", |body, value| setters::flag(&mut setters::host(body).init, value)),
    ("interactive", |body, value| setters::flag(&mut body.open_stdin, value)),
    ("ip", |body, value| setters::address(body, value, |ipam| &mut ipam.ipv4_address)),
    ("ip6", |body, value| setters::address(body, value, |ipam| &mut ipam.ipv6_address)),
    ("ipc", |body, value| setters::text(&mut setters::host(body).ipc_mode, value)),
    ("label", setters::label),
    ("link", |body, value| setters::push(&mut setters::host(body).links, value)),
    ("log-driver", setters::log_driver),
    ("log-opt", setters::log_option),
    ("memory", |body, value| setters::size(&mut setters::host(body).memory, value)),
    ("memory-reservation", |body, value| setters::size(&mut setters::host(body).memory_reservation, value)),
    ("memory-swap", |body, value| setters::size(&mut setters::host(body).memory_swap, value)),
    ("memory-swappiness", |body, value| setters::parsed(&mut setters::host(body).memory_swappiness, value)),
    ("mount", setters::mount),
    ("net", |body, value| setters::text(&mut setters::host(body).network_mode, value)),
    ("net-alias", setters::alias),
    ("network", |body, value| setters::text(&mut setters::host(body).network_mode, value)),
    ("network-alias", setters::alias),
    ("no-healthcheck", setters::no_healthcheck),
    ("oom-kill-disable", |body, value| setters::flag(&mut setters::host(body).oom_kill_disable, value)),
    ("oom-score-adj", |body, value| setters::parsed(&mut setters::host(body).oom_score_adj, value)),
    ("pid", |body, value| setters::text(&mut setters::host(body).pid_mode, value)),
    ("pids-limit", |body, value| setters::parsed(&mut setters::host(body).pids_limit, value)),
    ("privileged", |body, value| setters::flag(&mut setters::host(body).privileged, value)),
    ("publish", setters::publish),
    ("read-only", |body, value| setters::flag(&mut setters::host(body).readonly_rootfs, value)),
    // The agent itself restarts and removes containers.
    ("restart", |_, _| Ok(())),
    ("rm", |_, _| Ok(())),
    ("runtime", |body, value| setters::text(&mut setters::host(body).runtime, value)),
    ("security-opt", setters::security_option),
    ("shm-size", |body, value| setters::size(&mut setters::host(body).shm_size, value)),
    ("stop-signal", |body, value| setters::text(&mut body.stop_signal, value)),
    ("stop-timeout", |body, value| setters::parsed(&mut body.stop_timeout, value)),
    ("storage-opt", |body, value| setters::pair(&mut setters::host(body).storage_opt, value)),
    ("sysctl", |body, value| setters::pair(&mut setters::host(body).sysctls, value)),
    ("tmpfs", setters::tmpfs),
    ("tty", |body, value| setters::flag(&mut body.tty, value)),
    ("ulimit", setters::ulimit),
    ("user", |body, value| setters::text(&mut body.user, value)),
    ("userns", |body, value| setters::text(&mut setters::host(body).userns_mode, value)),
    ("uts", |body, value| setters::text(&mut setters::host(body).uts_mode, value)),
    ("volume", setters::volume),
    ("volume-driver", |body, value| setters::text(&mut setters::host(body).volume_driver, value)),
    ("volumes-from", |body, value| setters::push(&mut setters::host(body).volumes_from, value)),
    ("workdir", |body, value| setters::text(&mut body.working_dir, value)),
];

/// Applies the parameters in order, but the network first, because aliases and addresses depend on it.
pub(super) fn apply(parameters: &[DockerParameter], body: &mut ContainerCreateBody) -> Result<(), String> {
    let (network, rest): (Vec<_>, Vec<_>) =
        parameters.iter().partition(|parameter| ["net", "network"].contains(&parameter.key.as_str()));
    for parameter in network.into_iter().chain(rest) {
        let (_, set) = TABLE
            .iter()
            .find(|(key, _)| *key == parameter.key)
            .ok_or_else(|| format!("docker parameter `{}` is not supported", parameter.key))?;
        set(body, &parameter.value)
            .map_err(|error| format!("docker parameter `{}={}`: {error}", parameter.key, parameter.value))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
