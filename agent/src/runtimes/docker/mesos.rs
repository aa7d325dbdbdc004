//! Containers of type MESOS with an image. Mesos ran these with a containerizer of its own, here the Engine runs
//! them as well. What that containerizer did differently is added to the request.

use bollard::models::ContainerCreateBody;
use spec::app::{App, IpcMode};

use super::create::{self, SANDBOX, host};
use super::images::Images;
use crate::host::user::UnixUser;
use crate::task::RuntimeError;

const MIB: i64 = 1 << 20;

/// Changes the request for a container of type MESOS.
pub(super) async fn adapt(
    images: &Images,
    app: &App,
    body: &mut ContainerCreateBody,
) -> Result<(), RuntimeError> {
    if create::is_docker_type(app) {
        return Ok(());
    }
    body.user = app.user.as_deref().map(user_of_machine).transpose()?;
    linux_info(app, body);
    // If the image is missing, the request fails anyway, and the image is pulled.
    let image = images.inspect(&create::image_of(app)?.image).await.ok();
    let directory = image.and_then(|image| image.config?.working_dir);
    // Fetched files are found without a path unless the image names a directory. Builders write `/` for none.
    if directory.is_none_or(|directory| matches!(directory.as_str(), "" | "/")) {
        body.working_dir = Some(SANDBOX.to_owned());
    }
    Ok(())
}

/// Returns the numbers of a user of this machine, since the image may have others by that name.
fn user_of_machine(name: &str) -> Result<String, RuntimeError> {
    let user = UnixUser::find(name)
        .map_err(|error| RuntimeError::Failed(format!("looking up users failed: {error}")))?
        .ok_or_else(|| RuntimeError::Failed(format!("there is no user `{name}` on this machine")))?;
    Ok(format!("{}:{}", user.uid, user.gid))
}

/// Applies `linuxInfo`. Profiles of seccomp were files of the Mesos agent, so the Engine's own one takes their place.
fn linux_info(app: &App, body: &mut ContainerCreateBody) {
    let Some(info) = app.container.as_ref().and_then(|container| container.linux_info.as_ref()) else {
        return;
    };
    let host = host(body);
    if info.seccomp.as_ref().is_some_and(|seccomp| seccomp.unconfined) {
        host.security_opt = Some(vec!["seccomp=unconfined".to_owned()]);
    }
    if let Some(ipc) = &info.ipc_info {
        let mode = if ipc.mode == IpcMode::Private { "private" } else { "host" };
        host.ipc_mode = Some(mode.to_owned());
        host.shm_size = ipc.shm_size.map(|mib| i64::from(mib) * MIB);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    #[test]
    fn ipc_and_seccomp_settings_become_options_of_the_engine() {
        let info = json!({"seccomp": {"unconfined": true}, "ipcInfo": {"mode": "PRIVATE", "shmSize": 64}});
        let container = json!({"type": "MESOS", "volumes": [], "linuxInfo": info});
        let mut body = ContainerCreateBody::default();
        linux_info(&app(json!({ "container": container })), &mut body);
        let host = serde_json::to_value(body.host_config).unwrap();
        assert_eq!(
            (&host["SecurityOpt"], &host["IpcMode"], &host["ShmSize"]),
            (&json!(["seccomp=unconfined"]), &json!("private"), &json!(64 << 20))
        );
    }

    #[test]
    fn users_are_those_of_the_machine() {
        assert_eq!(user_of_machine("root").unwrap(), "0:0");
        assert!(user_of_machine("a-user-of-the-image").unwrap_err().to_string().contains("there is no user"));
    }
}
