//! Finds out for which user the `files` of a container are written.

use blobs::FileOwner;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{
    CreateContainerOptions, DownloadFromContainerOptions, RemoveContainerOptions,
};
use futures_util::StreamExt;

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
        let user = user.unwrap_or_default();
        Ok(Some(match (files_user(&user, may_chown), &app.files_owner) {
            (FilesUser::Agent, Some(owner)) if may_chown => {
                owner_named(owner, "").map_or(FilesUser::Agent, FilesUser::Owner)
            }
            (FilesUser::Anyone, _) if may_chown => {
                let accounts = self.accounts_of(launch, &image.image).await.unwrap_or_default();
                owner_named(&user, &accounts).map_or(FilesUser::Anyone, FilesUser::Owner)
            }
            (user, _) => user,
        }))
    }

    /// Reads `/etc/passwd` of an image, from a container that never starts.
    async fn accounts_of(&self, launch: &LaunchSpec, image: &str) -> Option<String> {
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            // With the labels of the task it is found and removed if the agent is killed meanwhile.
            labels: Some(super::create::labels(launch, &self.data_dir_id)),
            cmd: Some(vec!["none".to_owned()]),
            ..ContainerCreateBody::default()
        };
        let id = self.api.create_container(None::<CreateContainerOptions>, body).await.ok()?.id;
        let file = DownloadFromContainerOptions { path: "/etc/passwd".to_owned() };
        let (mut parts, mut archive) = (self.api.download_from_container(&id, Some(file)), Vec::new());
        while let Some(Ok(part)) = parts.next().await.filter(|_| archive.len() < ACCOUNTS_BYTES_MAX) {
            archive.extend_from_slice(&part);
        }
        drop(parts);
        let removal = RemoveContainerOptions { v: true, force: true, ..RemoveContainerOptions::default() };
        self.api.remove_container(&id, Some(removal)).await.ok()?;
        std::io::read_to_string(tar::Archive::new(&archive[..]).entries().ok()?.next()?.ok()?).ok()
    }
}

const ACCOUNTS_BYTES_MAX: usize = 1 << 20;

/// Returns the numbers of `USER[:GROUP]`. The name of a group counts as the user's own group.
fn owner_named(user: &str, accounts: &str) -> Option<FileOwner> {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    let account =
        accounts.lines().map(|line| Vec::from_iter(line.split(':'))).find(|fields| fields[0] == user);
    let number =
        |text: &str, field: usize| text.parse().ok().or_else(|| account.as_ref()?.get(field)?.parse().ok());
    Some(FileOwner { uid: number(user, 2)?, gid: number(group, 3)? })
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
