//! Chooses the login for a pull. The first of these counts: one that the app has fetched into its sandbox, the one that the cluster
//! keeps for its group, and that of Docker's client on this machine. If the registry refuses one of the last two, the pull is tried
//! with the next, and at last without any: a login that has expired must not keep a public image away.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use ring::digest;
use rustix::fs::OFlags;
use spec::task::image_pull::PullFailure;
use spec::task::registry::{RegistryLogin, named_registry};
use transfer::LoginVerdict;

use super::errors;
use super::transport::ApiVersion;
use crate::sandbox::ConfinedDir;
use crate::task::LaunchSpec;

pub(super) use docker_logins::config_dir;

/// The files in which Docker's client keeps logins below its home directory, which Mesos set to the sandbox.
const CONFIG_FILE: &str = ".docker/config.json";
const OLD_CONFIG_FILE: &str = ".dockercfg";

/// Timeout of a credential helper, which may have to query a keychain or a cloud service.
const HELPER_MAX: Duration = Duration::from_secs(30);

/// A login that takes the place of the machine's.
#[derive(Clone)]
pub(super) struct PullLogin {
    pub(super) credentials: DockerCredentials,
    /// Stands for those who have the login, and may use the images that it has pulled. `None` if all apps have it.
    pub(super) holders: Option<String>,
    is_of_cluster: bool,
}

impl PullLogin {
    /// Returns a login that an app has brought itself. Others hold it if they bring the same.
    pub(super) fn of_app(credentials: DockerCredentials) -> Self {
        let text = serde_json::to_vec(&credentials).unwrap_or_default();
        let holders = Some(STANDARD.encode(digest::digest(&digest::SHA256, &text)));
        Self { credentials, holders, is_of_cluster: false }
    }
}

/// Returns the login of a launch for the registry of an image, unless it has to use the machine's.
pub(super) fn of_launch(launch: &LaunchSpec, image: &str) -> Option<PullLogin> {
    let registry = named_registry(image);
    if let Some(own) = in_sandbox(&launch.sandbox, registry) {
        return Some(PullLogin::of_app(for_docker(own, registry)));
    }
    // A group keeps its images when its password changes.
    let stored = launch.login.as_deref()?;
    Some(PullLogin {
        credentials: for_docker(stored.login.clone(), registry),
        holders: stored.group.clone(),
        is_of_cluster: true,
    })
}

/// One way to ask for an image.
pub(super) struct PullAttempt {
    pub(super) credentials: Option<DockerCredentials>,
    /// See [`PullLogin::holders`].
    pub(super) holders: Option<String>,
    /// What to call the login if it is refused.
    pub(super) name: Option<String>,
}

impl PullAttempt {
    /// Returns the attempt with the login of a launch, and whether others may follow it.
    pub(super) fn with_login(login: PullLogin) -> (Self, bool) {
        let PullLogin { credentials, holders, is_of_cluster } = login;
        let name = is_of_cluster.then(|| name_of("the cluster's", &credentials));
        (Self { credentials: Some(credentials), holders, name }, is_of_cluster)
    }

    /// Returns the attempts that every app may make: with the machine's login, if it has one, and without.
    pub(super) async fn for_anybody(config: Option<&Path>, registry: Option<&str>) -> Vec<Self> {
        let own = of_machine(config, registry).await.map(|credentials| Self {
            name: Some(name_of("the machine's", &credentials)),
            credentials: Some(credentials),
            holders: None,
        });
        own.into_iter().chain([Self { credentials: None, holders: None, name: None }]).collect()
    }
}

fn name_of(owner: &str, credentials: &DockerCredentials) -> String {
    match &credentials.username {
        Some(user) => format!("{owner} login as {user}"),
        None => format!("{owner} login"),
    }
}

/// Finds the machine's login. If that fails, the pull is tried without one, because the registry's answer explains more than a guess.
pub(super) async fn of_machine(config: Option<&Path>, registry: Option<&str>) -> Option<DockerCredentials> {
    match docker_logins::find(config?, registry, HELPER_MAX).await {
        Ok(found) => Some(for_docker(found?, registry)),
        Err(error) => {
            tracing::warn!(error, "reading registry credentials failed");
            None
        }
    }
}

/// Finds the login for a registry that was fetched into a sandbox. Credential helpers are ignored: they are programs,
/// which would run as the agent.
fn in_sandbox(sandbox: &Path, registry: Option<&str>) -> Option<RegistryLogin> {
    let directory = ConfinedDir::open(sandbox).ok()?;
    let read = |name: &str| {
        let (file, mut text) = (directory.open_file(Path::new(name), OFlags::RDONLY).ok()?, Vec::new());
        file.take(docker_logins::MAX_BYTES).read_to_end(&mut text).ok()?;
        Some(text)
    };
    let new = read(CONFIG_FILE).and_then(|text| docker_logins::in_config(&text, registry));
    new.or_else(|| docker_logins::in_old_config(&read(OLD_CONFIG_FILE)?, registry))
}

fn for_docker(login: RegistryLogin, registry: Option<&str>) -> DockerCredentials {
    let filled = |text: String| Some(text).filter(|text| !text.is_empty());
    DockerCredentials {
        username: filled(login.username),
        password: filled(login.password),
        identitytoken: filled(login.identity_token),
        registrytoken: filled(login.registry_token),
        serveraddress: Some(docker_logins::server_of(registry).to_owned()),
        ..DockerCredentials::default()
    }
}

/// Has the Engine log in to a registry, which stores nothing.
pub(super) async fn try_login(engine: &ApiVersion, registry: &str, login: RegistryLogin) -> LoginVerdict {
    let Err(error) = engine.post_json("/auth", &for_docker(login, Some(registry))).await else {
        return LoginVerdict::Accepted;
    };
    let has_status = errors::is_status(&error, 401);
    let reason = errors::runtime_error(error).to_string();
    if has_status || PullFailure::of(&reason) == PullFailure::Login {
        LoginVerdict::Rejected(reason)
    } else {
        LoginVerdict::Unknown(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetched_login_is_found_in_both_formats_and_not_through_links() {
        let sandbox = tempfile::tempdir().unwrap();
        let user = |registry: Option<&str>| Some(in_sandbox(sandbox.path(), registry)?.username);
        assert_eq!(user(None), None);
        let auth = |name: &str| serde_json::json!({"auth": STANDARD.encode(format!("{name}:secret"))});
        let write = |name: &str, json: serde_json::Value| {
            std::fs::write(sandbox.path().join(name), json.to_string()).unwrap();
        };
        write(
            ".dockercfg",
            serde_json::json!({"https://index.docker.io/v1/": auth("old"), "reg:5000": auth("reg")}),
        );
        assert_eq!((user(None).as_deref(), user(Some("reg:5000")).as_deref()), (Some("old"), Some("reg")));
        std::fs::create_dir(sandbox.path().join(".docker")).unwrap();
        write(
            CONFIG_FILE,
            serde_json::json!({"auths": {"docker.io": auth("new")}, "credsStore": "../../evil"}),
        );
        assert_eq!((user(None).as_deref(), user(Some("reg:5000")).as_deref()), (Some("new"), Some("reg")));
        let outside = tempfile::tempdir().unwrap();
        std::fs::rename(sandbox.path().join(".docker"), outside.path().join("of-the-agent")).unwrap();
        std::os::unix::fs::symlink(outside.path().join("of-the-agent"), sandbox.path().join(".docker"))
            .unwrap();
        assert_eq!(user(None).as_deref(), Some("old"));
    }
}
