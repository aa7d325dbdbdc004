//! Rules about containers: what each engine needs and refuses (marathon.md section 2.5).

use super::{Findings, ValidationInput};
use crate::app::model::*;
use crate::app::raw::RawContainer;

pub(super) fn container(subject: ValidationInput<'_>, found: &mut Findings) {
    let Some(container) = &subject.app.container else {
        return;
    };
    match container.kind {
        ContainerType::Docker => docker_engine(subject, container, found),
        ContainerType::Mesos => {
            if let Some(config) = container.docker.as_ref().and_then(|it| it.image.pull_config.as_ref()) {
                pull_config(subject, "/container/docker/pullConfig", config, found);
            }
        }
    }
    container.linux_info.iter().for_each(|info| linux_info("/container", info, found));
}

fn docker_engine(subject: ValidationInput<'_>, container: &RawContainer, found: &mut Findings) {
    found.require(container.docker.is_some(), "/container/docker", "not defined");
    let pull_config = container.docker.as_ref().is_some_and(|docker| docker.image.pull_config.is_some());
    let message = "pullConfig is not supported with Docker containerizer";
    found.require(!pull_config, "/container/docker/pullConfig", message);
    found.require(container.linux_info.is_none(), "/container/linuxInfo", "must be empty");
    docker_labels(subject, container, found);
    let networks = subject.app.networks().iter().filter(|network| network.mode == NetworkMode::Container);
    let message = "may only specify a single container network when using the Docker container engine";
    found.require(networks.count() <= 1, "/", message);
}

/// Refuses labels that only agents may set. Earlier releases accepted them, so an app keeps the parameters that it has.
fn docker_labels(subject: ValidationInput<'_>, container: &RawContainer, found: &mut Findings) {
    let parameters = container.docker.as_ref().map_or(&[][..], |docker| &docker.image.parameters);
    let current = subject.current.and_then(|app| app.container.as_ref()?.docker.as_ref());
    if current.is_some_and(|docker| docker.parameters == parameters) {
        return;
    }
    for (n, parameter) in parameters.iter().enumerate().filter(|(_, parameter)| parameter.key == "label") {
        if let Err(message) = check_docker_label(&parameter.value) {
            found.require(false, format!("/container/docker/parameters({n})/value"), message);
        }
    }
}

pub(super) fn pull_config(subject: ValidationInput<'_>, at: &str, config: &PullConfig, found: &mut Findings) {
    subject.require_feature("secrets", at, found);
    let known = subject.app.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(&config.secret));
    found.require(known, at, "pullConfig.secret must refer to an existing secret");
}

/// `at` is the path of the object that has `linuxInfo`.
pub(super) fn linux_info(at: &str, info: &LinuxInfo, found: &mut Findings) {
    if let Some(seccomp) = &info.seccomp {
        let at = &format!("{at}/linuxInfo/seccomp");
        let (profile, unconfined) = (seccomp.profile_name.is_some(), seccomp.unconfined);
        let message = "Seccomp unconfined can NOT be true when Profile is defined";
        found.require(!(profile && unconfined), at, message);
        let message = "Seccomp unconfined must be true when Profile is NOT defined";
        found.require(profile || unconfined, at, message);
    }
    if let Some(ipc) = &info.ipc_info {
        let shared = ipc.mode == IpcMode::ShareParent && ipc.shm_size.is_some();
        let message = "ipcInfo shmSize can NOT be set when mode is SHARE_PARENT";
        found.require(!shared, format!("{at}/linuxInfo/ipcInfo"), message);
    }
}
