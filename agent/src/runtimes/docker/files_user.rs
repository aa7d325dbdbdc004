//! Finds out for which user the `files` of a container are written.

use blobs::FileOwner;

use super::DockerRuntime;
use super::create::{image_of, is_docker_type};
use crate::task::{FilesUser, LaunchSpec, RuntimeError};

impl DockerRuntime {
    /// Returns the user of a container whose image is on this machine; `None` if that is the owner of its sandbox.
    pub(super) async fn user_of_files(&self, launch: &LaunchSpec) -> Result<Option<FilesUser>, RuntimeError> {
        if self.engine.remaps_users {
            return Ok(Some(FilesUser::Anyone));
        }
        let may_chown = rustix::process::geteuid().is_root() && !self.engine.is_rootless;
        let app = &self.with_pinned_image(launch).await?.app.clone();
        if !is_docker_type(app) && app.user.is_some() {
            return Ok((!may_chown).then_some(FilesUser::Anyone));
        }
        let image = image_of(app)?;
        let parameter = image.parameters.iter().rfind(|it| it.key == "user" && is_docker_type(app));
        let user = match parameter {
            Some(parameter) => Some(parameter.value.clone()),
            None => self.find_image(&image.image).await?.and_then(|found| found.config?.user),
        };
        Ok(Some(files_user(user.as_deref().unwrap_or_default(), may_chown)))
    }
}

/// Interprets Docker's `USER[:GROUP]`. Only the image knows which number a name has.
fn files_user(user: &str, may_chown: bool) -> FilesUser {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    match user.parse() {
        _ if matches!(user, "" | "0" | "root") => FilesUser::Agent,
        Ok(uid) if may_chown => FilesUser::Owner(FileOwner { uid, gid: group.parse().unwrap_or(0) }),
        _ => FilesUser::Anyone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_belong_to_a_numeric_user_and_are_open_to_a_named_one() {
        assert_eq!(files_user("", true), FilesUser::Agent);
        assert_eq!(files_user("root:staff", false), FilesUser::Agent);
        assert_eq!(files_user("1000:100", true), FilesUser::Owner(FileOwner { uid: 1000, gid: 100 }));
        assert_eq!(files_user("1000", false), FilesUser::Anyone);
        assert_eq!(files_user("node", true), FilesUser::Anyone);
    }
}
