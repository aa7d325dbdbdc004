//! The uses of restricted options that give a container nothing beyond Docker's defaults.

use std::borrow::Cow;

use crate::app::{App, DockerParameter, Volume, VolumeMode};

/// The CPU weight of a container that names none.
pub const DOCKER_CPU_SHARES: u32 = 1024;

/// Docker's default capabilities, which files add back after dropping all. A policy takes `NET_RAW` away, so it is not here.
const DEFAULT_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";

/// Settings of the container's own sockets. Docker refuses them in the machine's network.
const OWN_SYSCTLS: &str = "net.core.somaxconn net.ipv4.ip_local_port_range net.ipv4.ip_unprivileged_port_start \
    net.ipv4.tcp_keepalive_intvl net.ipv4.tcp_keepalive_probes net.ipv4.tcp_keepalive_time net.ipv4.tcp_syncookies \
    net.ipv6.conf.all.disable_ipv6";

/// Returns the part of a definition that policies judge since 0.5.
pub fn without_harmless(app: &App) -> Cow<'_, App> {
    let mut judged = Cow::Borrowed(app);
    let mut volumes = app.container.iter().flat_map(|container| &container.volumes);
    if (volumes.any(is_time_zone) || super::docker_parameters(app).iter().any(is_harmless))
        && let Some(container) = &mut judged.to_mut().container
        && let Some(docker) = &mut container.docker
    {
        docker.parameters.retain(|parameter| !is_harmless(parameter));
        container.volumes.retain(|volume| !is_time_zone(volume));
    }
    judged
}

fn is_time_zone(volume: &Volume) -> bool {
    matches!(volume, Volume::Host { host_path, mode: VolumeMode::Ro, .. } if host_path == "/etc/localtime")
}

fn is_harmless(DockerParameter { key, value }: &DockerParameter) -> bool {
    let is_among = |words: &str, word: &str| words.split(' ').any(|listed| listed == word);
    match key.as_str() {
        "cap-add" => is_among(DEFAULT_CAPABILITIES, value.to_uppercase().trim_start_matches("CAP_")),
        "cpu-shares" => value.parse().is_ok_and(|shares: u32| shares <= DOCKER_CPU_SHARES),
        "log-driver" => is_among("json-file local none", value),
        "oom-kill-disable" | "privileged" => value == "false",
        "oom-score-adj" => value.parse::<u16>().is_ok(),
        "security-opt" => is_among(
            "no-new-privileges no-new-privileges=true apparmor=docker-default",
            &value.replace(':', "="),
        ),
        "sysctl" => value.split_once('=').is_some_and(|(name, _)| is_among(OWN_SYSCTLS, name)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_within_the_defaults_of_docker_are_harmless() {
        for (key, harmless, other) in [
            ("cap-add", "cap_chown", "NET_RAW"),
            ("cpu-shares", "1024", "1025"),
            ("log-driver", "local", "syslog"),
            ("oom-score-adj", "500", "-1"),
            ("security-opt", "no-new-privileges:true", "no-new-privileges:false"),
            ("sysctl", "net.core.somaxconn=1024", "net.ipv4.ip_forward=1"),
        ] {
            let judge = |value: &str| is_harmless(&DockerParameter { key: key.into(), value: value.into() });
            assert!(judge(harmless) && !judge(other), "{key}");
        }
    }
}
