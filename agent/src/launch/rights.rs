//! Applies the rights of a task before its launch: checks its definition by the policy that the leader has sent, and gives
//! it its secrets. Agents judge definitions again, because they run them as root.
//!
//! Secrets that a task gets as files are in [`SECRETS`] in its sandbox, and are deleted when the task has ended.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ids::GroupId;
use spec::app::{App, EnvValue, SecretFile, Volume, VolumeMode, uri_without_values};
use spec::policy::{ALL, Policy, fetches_files};
use spec::task::registry::{registry_of, registry_of_secret};
use spec::task::runtime::RuntimeKind;
use spec::wire::TaskSecret;

use crate::core::LaunchRequest;
use crate::host::user::NUMBERS;
use crate::host::user::{Accounts, NAMESPACE_OWNERS, UnixUser};
use crate::sandbox::task_files::{mode_for, owner_of};
use crate::sandbox::{ConfinedDir, Sandboxes};
use crate::storage::data_dir::DataDir;
use crate::task::{ClusterLogin, FilesUser, LaunchSpec, RuntimeError, split_host_path};

/// Directory of a sandbox with the secrets that the task gets as files.
const SECRETS: &str = ".secrets";
/// The user id of all commands without `user` if the agent cannot give each app its own. That happens when the agent runs in a user
/// namespace that does not map the ids in [`NUMBERS`].
const SHARED_USER: u32 = 65_534;
/// The users that systemd gives to services while they run (`DynamicUser=`). One of them may be the user of a master, who
/// needs no access token.
const SERVICE_USERS: RangeInclusive<u32> = 61_184..=65_519;

/// The secrets of one launch. They are never logged.
#[derive(Default)]
pub(crate) struct LaunchSecrets {
    /// Variables with their values.
    pub env: BTreeMap<String, String>,
    files: Vec<SandboxSecret>,
}

/// A secret that a task gets as a file.
struct SandboxSecret {
    /// Its path in the sandbox.
    path: PathBuf,
    content: Vec<u8>,
    wanted: Option<SecretFile>,
}

/// Checks a launch and completes its definition. Returns the secrets that it gets. `is_root`: the agent runs as root. `disk`
/// knows the users of commands.
pub(crate) fn apply(
    request: &mut LaunchRequest,
    is_root: bool,
    disk: &DataDir,
) -> Result<LaunchSecrets, RuntimeError> {
    let rights = request.rights.take().unwrap_or_default();
    let judged = spec::policy::without_harmless(&request.app);
    let mut violations = rights.policy.violations(&judged);
    violations.extend(rights.policy.raised_limits(&judged));
    violations.extend(rights.policy.joined_containers(&request.app));
    violations.extend(rights.policy.taken_names(&request.app));
    violations.extend(rights.policy.changed_mounts(&request.app));
    violations.extend(rights.policy.many_log_files(&request.app));
    if let Some(violation) = violations.into_iter().next() {
        return Err(RuntimeError::Unsupported(visible_message(&violation.message, &request.app)));
    }
    // Simulated tasks touch nothing of the machine.
    if request.runtime == RuntimeKind::Hollow {
        return Ok(LaunchSecrets::default());
    }
    check_links(&rights.policy, &request.app)?;
    if request.app.bound_user.is_some() && request.app.user.is_none() && !has_image(&request.app) {
        let app = Arc::make_mut(&mut request.app);
        app.user.clone_from(&app.bound_user);
    }
    if is_root && rights.policy.allow_root == Some(false) {
        check_ephemeral_volumes(request)?;
        let (app, has_image) = (&request.app, has_image(&request.app));
        match app.user.as_deref() {
            Some(user) if uses_rights_of_user(app) => {
                let accounts = Accounts::read().map_err(lookup_failed)?;
                // The launch reports a user that does not exist.
                if let Some(found) = accounts.find(user) {
                    check_unprivileged(user, &found, app, &accounts)?;
                    check_unreserved(user, &found, app, &rights.reserved_users, &accounts)?;
                }
            }
            None if !has_image => {
                let user = own_user(request, rights.user_group.as_ref(), disk)?;
                Arc::make_mut(&mut request.app).user = Some(user.to_string());
            }
            _ => {}
        }
    }
    let env = variables(&request.app, &rights.secrets)?;
    let mut secrets = LaunchSecrets { env, files: Vec::new() };
    let mut volumes = request.app.container.iter().flat_map(|container| &container.volumes);
    if volumes.any(|volume| matches!(volume, Volume::Secret { .. })) {
        secrets.files = replace_volumes(Arc::make_mut(&mut request.app), &rights.secrets)?;
    }
    // Secrets are host volumes below `.secrets` from here on. They are checked too, because a persistent volume may have that name.
    check_parts_of_volumes(&rights.policy, &request.app)?;
    Ok(secrets)
}

/// Returns the cluster's login for the image of a launch. Call it before [`apply`], which takes the rights.
pub(crate) fn cluster_login(request: &LaunchRequest) -> Option<Box<ClusterLogin>> {
    let (logins, image) = (&request.rights.as_ref()?.logins, request.app.image()?);
    let is_for_image = |login: &&TaskSecret| {
        registry_of_secret(&login.name)
            .is_some_and(|registry| registry.eq_ignore_ascii_case(registry_of(image)))
    };
    let TaskSecret { name, value } = logins.iter().find(is_for_image)?;
    let group = name.rsplit_once('/').map(|(path, _)| format!("/{path}"));
    Some(Box::new(ClusterLogin { login: serde_json::from_slice(value.as_ref()?).ok()?, group }))
}

/// Hides the secrets in the address that a message may name: everybody who sees the app reads why it does not start.
fn visible_message(message: &str, app: &App) -> String {
    let named = app.fetch.iter().map(|artifact| &*artifact.uri).filter(|uri| message.contains(*uri));
    // One address may be the beginning of another, so the longest one is meant.
    match named.max_by_key(|uri| uri.len()) {
        Some(uri) => message.replace(uri, &uri_without_values(uri)),
        None => message.to_owned(),
    }
}

fn has_image(app: &App) -> bool {
    app.container.as_ref().is_some_and(|container| container.docker.is_some())
}

/// Whether tasks of the app have the rights of their `user` on the machine. A container has them only for fetching files of the
/// machine.
fn uses_rights_of_user(app: &App) -> bool {
    !has_image(app) || fetches_files(app)
}

/// Returns an error if a link leads out of the directory that a host path has to be in. That may itself be a link, a file or
/// missing.
fn check_links(policy: &Policy, app: &App) -> Result<(), RuntimeError> {
    for volume in app.container.iter().flat_map(|container| &container.volumes) {
        let Volume::Host { host_path, .. } = volume else { continue };
        let path = Path::new(host_path);
        let Some(root) = policy.trusted_part_of(host_path).filter(|root| *root != path) else { continue };
        let checked = match root.canonicalize().and_then(|root| ConfinedDir::open(&root)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => opened.and_then(|opened| opened.check_no_link(path.strip_prefix(root).unwrap_or(path))),
        };
        checked.map_err(|error| RuntimeError::Failed(format!("volume `{host_path}`: {error}")))?;
    }
    Ok(())
}

/// Returns an error if a container mounts a path below a persistent volume, unless its policy allows all host paths. A process of
/// another task may have an open descriptor of the volume, and could replace that path by a link before Docker opens it.
fn check_parts_of_volumes(policy: &Policy, app: &App) -> Result<(), RuntimeError> {
    if !has_image(app) {
        return Ok(());
    }
    for volume in app.container.iter().flat_map(|container| &container.volumes) {
        let Volume::Host { host_path, .. } = volume else { continue };
        let Some((name, below)) = split_host_path(app, host_path) else { continue };
        if !below.as_os_str().is_empty() && policy.allowed_root_of(host_path) != Some(ALL) {
            return Err(RuntimeError::Unsupported(format!(
                "volume `{host_path}`: a container mounts a persistent volume as a whole. Give the hostPath `{name}`, or one \
                 persistent volume for each directory; or an administrator allows it with `clusterctl policies set {} --host-path '*'`",
                spec::policy::group_to_grant(&app.id)
            )));
        }
    }
    Ok(())
}

/// Returns an error if a command and a container of the task share an ephemeral volume, through which they could become root together
/// ([`Volumes::record_runtime`](crate::storage::volumes::Volumes::record_runtime)), or if a command has one outside of its sandbox.
fn check_ephemeral_volumes(request: &LaunchRequest) -> Result<(), RuntimeError> {
    let Some(own) = request.container() else { return Ok(()) };
    if !has_image(&request.app) && own.ephemeral_mounts().any(|mount| mount.mount_path.starts_with('/')) {
        let message =
            "commands without an image may have volumes in their sandbox only: give a relative mountPath";
        return Err(RuntimeError::Unsupported(message.to_owned()));
    }
    let others = own.template().containers().filter(|other| other.runtime() != own.runtime());
    let mut mounts = others.flat_map(|other| other.ephemeral_mounts());
    match mounts.find(|mount| own.ephemeral_mounts().any(|it| it.name == mount.name)) {
        None => Ok(()),
        Some(mount) => Err(RuntimeError::Unsupported(format!(
            "commands and containers may not share the volume `{}`. Give all of them an image, or none; or an administrator allows it \
             with `clusterctl policies set {} --root yes`",
            mount.name,
            spec::policy::group_to_grant(&request.app.id)
        ))),
    }
}

/// Returns the user of a command whose app names none: no other app has it. A job shares it with those of `group`.
fn own_user(request: &LaunchRequest, group: Option<&GroupId>, disk: &DataDir) -> Result<u32, RuntimeError> {
    let path = request.task.instance.owner.path();
    let number = match group {
        Some(group) => disk.users().number_of_job(&path, group),
        None => disk.users().number(&path),
    };
    let number = number
        .map_err(|error| RuntimeError::of_io(&error, format!("the task gets no user of its own: {error}")))?;
    Ok(number.unwrap_or(SHARED_USER))
}

/// Checks the user of a launch again, with what the name services of the machine know about it. [`apply`] cannot ask them, because
/// they may take seconds.
pub(crate) async fn check_name_services(launch: &LaunchSpec) -> Result<(), RuntimeError> {
    let is_judged =
        launch.no_new_privs && rustix::process::geteuid().is_root() && uses_rights_of_user(&launch.app);
    // The agent gives these users to commands that name none.
    let is_named =
        |name: &&str| !name.parse().is_ok_and(|number| NUMBERS.contains(&number) || number == SHARED_USER);
    let Some(name) = launch.app.user.as_deref().filter(|name| is_judged && is_named(name)) else {
        return Ok(());
    };
    let accounts = Accounts::read().map_err(lookup_failed)?;
    let Some(user) = accounts.find(name) else { return Ok(()) };
    let accounts = accounts.with_name_services(&user, Path::new("getent")).await.map_err(lookup_failed)?;
    check_unprivileged(name, &user, &launch.app, &accounts)
}

fn lookup_failed(error: io::Error) -> RuntimeError {
    RuntimeError::of_io(&error, format!("looking up users failed: {error}"))
}

/// Checks that a user has no rights on the machine besides those to its own files, and that these are not the files of
/// other apps. `found` has the ids that a task gets for `name`.
fn check_unprivileged(
    name: &str,
    found: &UnixUser,
    app: &App,
    accounts: &Accounts,
) -> Result<(), RuntimeError> {
    let is_bound = app.bound_user.as_deref() == Some(name);
    let confined = accounts.without_root_groups(found.clone());
    let found = if is_bound { &confined } else { found };
    let mut numbers = found.groups.iter().chain([&found.uid]);
    let reason =
        if found.uid == 0 || found.groups.contains(&0) || is_bound && !found.groups.contains(&found.gid) {
            "has rights of root on this machine"
        } else if SERVICE_USERS.contains(&found.uid) || NAMESPACE_OWNERS.contains(&found.uid) {
            "belongs to a service of this machine"
        } else if numbers.any(|number| NUMBERS.contains(number)) {
            "belongs to one app, which does not name it"
        } else if is_bound {
            // An administrator has vouched that this is the submitter's own account.
            return Ok(());
        } else if accounts.may_become_root(found) {
            "can log in to this machine, or is in a group that leads to the rights of root"
        } else if accounts.has_foreign_group(found) {
            "would get a group of this machine that it is not in"
        } else {
            return Ok(());
        };
    let group = spec::policy::group_to_grant(&app.id);
    Err(RuntimeError::Unsupported(format!(
        "the user `{name}` {reason}. Name another one, or none; or an administrator allows it with `clusterctl policies \
         set {group} --root yes`"
    )))
}

/// Checks that a user has neither the user id nor the group id of another's token. They are compared here, because one account has
/// several spellings, and only this machine knows them.
fn check_unreserved(
    name: &str,
    found: &UnixUser,
    app: &App,
    reserved: &[String],
    accounts: &Accounts,
) -> Result<(), RuntimeError> {
    let own = app.bound_user.as_deref().and_then(|name| accounts.find(name));
    let is_other_user = own.as_ref().is_none_or(|own| own.uid != found.uid);
    // The members of this machine's groups are checked already.
    let is_other_group = own.is_none_or(|own| own.gid != found.gid) && !accounts.has_group(found.gid);
    let is_taken =
        |bound: UnixUser| is_other_user && bound.uid == found.uid || is_other_group && bound.gid == found.gid;
    if reserved.iter().filter_map(|name| accounts.find(name)).any(is_taken) {
        return Err(RuntimeError::Unsupported(format!(
            "the user `{name}` has an id that another access token is bound to. Name another one, or none"
        )));
    }
    Ok(())
}

/// Returns the value of the secret that a definition calls `name`.
fn value<'s>(app: &App, name: &str, secrets: &'s [TaskSecret]) -> Result<&'s [u8], RuntimeError> {
    let source = app.secrets.get(name).map(|secret| secret.source.as_str()).unwrap_or_default();
    let found = secrets.iter().find(|secret| secret.name == source);
    found.and_then(|secret| secret.value.as_deref()).ok_or_else(|| {
        let message =
            format!("there is no secret '{source}' for this task: `clusterctl secrets put {source}` sets it");
        RuntimeError::Failed(message)
    })
}

fn variables(app: &App, secrets: &[TaskSecret]) -> Result<BTreeMap<String, String>, RuntimeError> {
    let references = app.env.iter().filter_map(|(variable, value)| match value {
        EnvValue::Secret { secret } => Some((variable, secret)),
        EnvValue::Plain(_) => None,
    });
    let variable = |(variable, name): (&String, &String)| -> Result<(String, String), RuntimeError> {
        let text =
            String::from_utf8(value(app, name, secrets)?.to_vec()).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| {
            RuntimeError::Unsupported(format!(
                "the secret of {variable} is no text: use it as a file, in a volume"
            ))
        })?;
        Ok((variable.clone(), text))
    };
    references.map(variable).collect()
}

/// Replaces the volumes that are secrets by files of the sandbox. Returns the files.
fn replace_volumes(app: &mut App, secrets: &[TaskSecret]) -> Result<Vec<SandboxSecret>, RuntimeError> {
    let (mut files, is_container) = (Vec::new(), has_image(app));
    let Some(mut container) = app.container.take() else { return Ok(files) };
    for volume in std::mem::take(&mut container.volumes) {
        let Volume::Secret { container_path, secret } = volume else {
            container.volumes.push(volume);
            continue;
        };
        let content = value(app, &secret, secrets)?.to_vec();
        let wanted = app.secret_files.get(&container_path).cloned();
        if container_path.starts_with('/') && !is_container {
            let message = format!(
                "secret volume `{container_path}`: without an image its containerPath must be relative"
            );
            return Err(RuntimeError::Unsupported(message));
        }
        if container_path.starts_with('/') {
            let host_path = format!("{SECRETS}/{}", files.len());
            files.push(SandboxSecret { path: PathBuf::from(&host_path), content, wanted });
            container.volumes.push(Volume::Host { container_path, host_path, mode: VolumeMode::Ro });
        } else {
            files.push(SandboxSecret { path: PathBuf::from(container_path), content, wanted });
        }
    }
    app.container = Some(container);
    Ok(files)
}

impl LaunchSecrets {
    /// Whether it matters who the user of the container is.
    pub fn needs_user(&self) -> bool {
        self.files.iter().any(|file| file.wanted.is_some())
    }

    /// Writes the files into a sandbox. `owner` is the user of a process. A container may run as any user, so all users can
    /// read its files, unless `secretFiles` says otherwise: those are for `container_user`. Other users of the machine cannot enter
    /// the sandbox.
    pub fn write(
        &self,
        sandbox: &Path,
        runtime: RuntimeKind,
        owner: Option<&UnixUser>,
        container_user: FilesUser,
    ) -> io::Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }
        let owner = owner.filter(|_| runtime == RuntimeKind::Process);
        let sandbox = ConfinedDir::open(sandbox)?;
        for (number, SandboxSecret { path, content, wanted }) in self.files.iter().enumerate() {
            let stored = Path::new(SECRETS).join(number.to_string());
            sandbox.create_directories(Path::new(SECRETS))?;
            let mut file = sandbox.replace(&stored, if owner.is_some() { 0o400 } else { 0o444 })?;
            file.write_all(content)?;
            if let Some(owner) = owner {
                fchown(&file, Some(owner.uid), Some(owner.gid))?;
            } else if let Some(wanted) = wanted {
                restrict(&file, wanted, container_user)?;
            }
            if let Some(parent) = path.parent().filter(|_| !path.starts_with(SECRETS)) {
                if !parent.as_os_str().is_empty() {
                    sandbox.create_directories(parent)?;
                }
                let up: PathBuf = parent.components().map(|_| "..").collect();
                sandbox.symlink(&up.join(stored), path)?;
            }
        }
        Ok(())
    }
}

/// Gives the file of a secret its owner and mode. Where the agent can't give files away, every user gets the owner's permissions.
fn restrict(file: &File, wanted: &SecretFile, container_user: FilesUser) -> io::Result<()> {
    let may_chown = container_user != FilesUser::Anyone && rustix::process::geteuid().is_root();
    let mut user = container_user;
    if may_chown {
        let default = owner_of(container_user);
        fchown(file, wanted.uid.or(default.map(|it| it.uid)), wanted.gid.or(default.map(|it| it.gid)))?;
    } else if wanted.uid.is_some() || wanted.gid.is_some() {
        user = FilesUser::Anyone;
    }
    let mode = wanted.permissions().ok_or_else(|| io::Error::other("a secret's mode is not valid"))?;
    file.set_permissions(Permissions::from_mode(mode_for(user, mode)))
}

/// Deletes the secrets in the sandbox `name`, whose task has ended. It may take long, because the task can have put any
/// number of files there.
pub(crate) fn delete_secrets(sandboxes: &Sandboxes, name: &str) -> io::Result<()> {
    sandboxes.remove_part(name, SECRETS)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    use serde_json::{Value, json};
    use spec::wire::TaskRights;

    use super::*;
    use crate::core::tests::task;
    use crate::launch::environment::tests::app;
    use crate::task::task_key::task_key;

    fn launch(document: Value, policy: Policy, secrets: &[(&str, Option<&str>)]) -> LaunchRequest {
        let secrets = secrets.iter().map(|(name, value)| TaskSecret {
            name: (*name).to_owned(),
            value: value.map(|value| value.as_bytes().to_vec()),
        });
        let rights = TaskRights { policy, secrets: secrets.collect(), ..TaskRights::default() };
        LaunchRequest {
            task: task(1),
            runtime: RuntimeKind::Process,
            app: Arc::new(app(document)),
            host_ports: Vec::new(),
            identity: None,
            peers: None,
            rights: Some(Box::new(rights)),
            devices: Vec::new(),
            volumes: None,
            has_data: false,
            shared_volumes: Vec::new(),
            image: None,
            instance: None,
        }
    }

    #[test]
    fn a_command_without_root_shares_no_volume_with_a_container_and_has_none_outside_of_its_sandbox() {
        for (path, image, refusal) in [
            ("data", Value::Null, None),
            ("/etc", Value::Null, Some("in their sandbox only")),
            ("data", json!({"id": "nginx"}), Some("may not share the volume `v`")),
        ] {
            let mounts = json!([{"name": "v", "mountPath": path, "readOnly": false}]);
            let containers = json!([{"name": "a", "volumeMounts": mounts}, {"name": "b", "image": image, "volumeMounts": mounts}]);
            let mut request = launch(json!({}), Policy::strict(), &[]);
            request.task = request.task.of_container(1);
            request.instance =
                Some(Arc::new(app(json!({"pod": {"volumes": [{"name": "v"}], "containers": containers}}))));
            match (apply(&mut request, true), refusal) {
                (Err(error), Some(refusal)) => assert!(error.to_string().contains(refusal), "{error}"),
                (result, _) => assert_eq!(result.is_ok(), refusal.is_none(), "{path}"),
            }
        }
    }

    /// Applies the rights of a launch by an agent with a new data directory. Returns the secrets.
    fn apply(request: &mut LaunchRequest, is_root: bool) -> Result<LaunchSecrets, RuntimeError> {
        let data = tempfile::tempdir().unwrap();
        super::apply(request, is_root, &DataDir::open(data.path(), false).unwrap().0)
    }

    #[test]
    fn a_bound_id_is_only_for_its_tokens_in_any_spelling() {
        for (user, bound, is_allowed) in [
            ("7001:7000", None, false),
            ("07001", None, false),
            ("7002:7000", None, false),
            ("65534", None, false),
            ("7001:7000", Some("7002:7000"), false),
            ("7002:7000", Some("7002:7000"), true),
            ("7001", Some("7001:7000"), true),
            ("7002", None, true),
        ] {
            let mut request = launch(json!({"user": user}), Policy::strict(), &[]);
            Arc::make_mut(&mut request.app).bound_user = bound.map(str::to_owned);
            request.rights.as_mut().unwrap().reserved_users = vec!["7001:7000".into(), "nobody".into()];
            assert_eq!(apply(&mut request, true).is_ok(), is_allowed, "{user} for {bound:?}");
        }
    }

    #[test]
    fn commands_run_as_an_unprivileged_user_until_root_is_allowed() {
        let user = |document: Value, policy, is_root| {
            let mut request = launch(document, policy, &[]);
            apply(&mut request, is_root).map(|_| request.app.user.clone()).map_err(|error| error.to_string())
        };
        let own = user(json!({}), Policy::strict(), true).unwrap().unwrap();
        assert!(NUMBERS.contains(&own.parse::<u32>().unwrap()), "{own}");
        assert_eq!(
            user(json!({}), Policy::strict(), false),
            Ok(None),
            "an agent without root has no other user"
        );
        assert_eq!(user(json!({}), Policy::default(), true), Ok(None));
        // The last ones could be the user of a master on this machine, and that of another app.
        for (name, is_allowed) in [
            ("4242", true),
            ("root", false),
            ("4242:0", false),
            ("61184", false),
            (&*NAMESPACE_OWNERS.start.to_string(), false),
            (&*own, false),
            (&*format!("4242:{own}"), false),
        ] {
            let named = user(json!({ "user": name }), Policy::strict(), true);
            assert_eq!(named.is_ok(), is_allowed, "{named:?}");
            let way_out = |message: &String| message.contains("`clusterctl policies set /shop --root yes`");
            assert!(named.as_ref().err().is_none_or(way_out), "{named:?}");
        }
    }

    #[test]
    fn the_reason_of_a_refusal_has_no_secrets_of_an_address() {
        let fetch = ["http://ann:secret@h/a", "http://ann:secret@h/a?sig=secret"]
            .map(|uri| json!({"uri": uri, "extract": false, "executable": false, "cache": false}));
        for (allowed, shown) in [("http://ann:secret@h/a", "h/a?sig=********'"), ("none", "h/a'")] {
            let policy = Policy { fetch: Some(vec![allowed.to_owned()]), ..Policy::default() };
            let mut request = launch(json!({ "fetch": fetch }), policy, &[]);
            let error = apply(&mut request, false).map(|_| ()).unwrap_err().to_string();
            assert!(error.contains(shown) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn each_app_has_a_user_of_its_own_also_with_volumes_of_another_user() {
        let data = tempfile::tempdir().unwrap();
        let disk = DataDir::open(data.path(), false).unwrap().0;
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
        let user = |number: u128, path: &str| {
            let mut request =
                launch(json!({"container": {"type": "MESOS", "volumes": [volume]}}), Policy::strict(), &[]);
            request.task.instance.owner = path.parse::<base::ids::AppId>().unwrap().into();
            request.task.instance.uuid = uuid::Uuid::from_u128(number);
            super::apply(&mut request, true, &disk).unwrap();
            let volumes = disk.volumes().path(&request.volume_key());
            (request.app.user.clone().unwrap(), volumes.join("data"))
        };
        let (first, volume) = user(1, "/shop/web");
        assert_eq!((user(2, "/shop/web").0 == first, user(1, "/shop/db").0 == first), (true, false));
        fs::create_dir_all(&volume).unwrap();
        std::os::unix::fs::chown(&volume, Some(SHARED_USER), None).expect("run the tests as root");
        assert_eq!(user(1, "/shop/web").0, first);
    }

    #[test]
    fn a_container_fetches_no_file_that_only_root_may_read() {
        let fetched = |user: &str, uri: &str, policy| {
            let artifact = json!({"uri": uri, "extract": false, "executable": false, "cache": false});
            let docker = json!({"image": "i", "forcePullImage": false, "privileged": false});
            let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
            let mut request =
                launch(json!({"user": user, "fetch": [artifact], "container": container}), policy, &[]);
            let applied = apply(&mut request, true).map(|_| request.app.user.clone());
            applied.map_err(|error| error.to_string())
        };
        let (file, strict) = ("file:///etc/shadow", Policy::strict());
        for user in ["root", "00", "61184"] {
            assert!(fetched(user, file, strict.clone()).is_err(), "{user}");
            let accepted = Ok(Some(user.to_owned()));
            assert_eq!(fetched(user, "https://files.example/a", strict.clone()), accepted);
            assert_eq!(fetched(user, file, Policy::default()), accepted);
        }
        assert_eq!(fetched("4242", file, strict), Ok(Some("4242".to_owned())));
    }

    #[test]
    fn a_policy_may_name_a_file_a_missing_path_or_a_link_that_no_task_can_replace() {
        let machine = tempfile::tempdir().unwrap();
        let path = |name: &str| machine.path().join(name).display().to_string();
        fs::write(path("file"), "").unwrap();
        symlink(machine.path(), path("link")).unwrap();
        let check = |mounted: &str, allowed: &[&str]| {
            let volume = json!({"containerPath": "x", "hostPath": path(mounted), "mode": "RO"});
            let policy =
                Policy { host_paths: Some(allowed.iter().copied().map(path).collect()), ..Policy::default() };
            apply(
                &mut launch(json!({"container": {"type": "MESOS", "volumes": [volume]}}), policy, &[]),
                false,
            )
            .is_ok()
        };
        for mounted in ["file", "new/deep", "link", "link/file"] {
            assert!(check(mounted, &[mounted]), "{mounted}");
        }
        assert!(check("link/file", &["link"]) && check("link/file", &["link/file", "/"]));
        assert!(!check("link", &["link", ""]));
    }

    #[test]
    fn no_link_leads_out_of_an_allowed_directory() {
        let machine = tempfile::tempdir().unwrap();
        let root = machine.path().join("allowed");
        fs::create_dir_all(root.join("data")).unwrap();
        symlink("/etc", root.join("link")).unwrap();
        let policy = Policy { host_paths: Some(vec![root.display().to_string()]), ..Policy::default() };
        for (path, is_allowed) in
            [("", true), ("data", true), ("new", true), ("link", false), ("link/ssl", false)]
        {
            let volume = json!({"containerPath": "x", "hostPath": root.join(path), "mode": "RO"});
            let document = json!({"container": {"type": "MESOS", "volumes": [volume]}});
            let applied = apply(&mut launch(document, policy.clone(), &[]), true);
            assert_eq!(applied.is_ok(), is_allowed, "{path}: {:?}", applied.err());
        }
    }

    #[test]
    fn a_container_mounts_no_part_of_a_persistent_volume() {
        for (path, policy, is_allowed) in [
            ("data", Policy::strict(), true),
            ("./data/", Policy::strict(), true),
            ("fetched/a", Policy::strict(), true),
            ("data/a", Policy::strict(), false),
            ("./data/a", Policy::strict(), false),
            (".//./data/./a", Policy::strict(), false),
            ("database/a", Policy::strict(), true),
            ("data/a", Policy::default(), true),
        ] {
            let volumes = json!([
                {"containerPath": "data", "mode": "RW", "persistent": {"size": 10}},
                {"containerPath": "/x", "hostPath": path, "mode": "RW"},
            ]);
            let docker = json!({"image": "i", "forcePullImage": false, "privileged": false});
            let document = json!({"container": {"type": "DOCKER", "docker": docker, "volumes": volumes}});
            let applied = apply(&mut launch(document, policy, &[]), true);
            assert_eq!(applied.is_ok(), is_allowed, "{path}: {:?}", applied.err());
        }
    }

    #[test]
    fn a_secret_is_not_mounted_from_a_persistent_volume() {
        let volumes = json!([
            {"containerPath": SECRETS, "mode": "RW", "persistent": {"size": 10}},
            {"containerPath": "/x", "secret": "p"},
        ]);
        let docker = json!({"image": "i", "forcePullImage": false, "privileged": false});
        let container = json!({"type": "DOCKER", "docker": docker, "volumes": volumes});
        let document = json!({"secrets": {"p": {"source": "pw"}}, "container": container});
        let refused = apply(&mut launch(document, Policy::strict(), &[("pw", Some("x"))]), true);
        assert!(refused.err().unwrap().to_string().contains("as a whole"));
    }

    /// The leader sends no secrets if the cluster has none, for example after the last one was removed.
    #[test]
    fn a_task_does_not_start_without_the_secret_of_a_variable() {
        let document = json!({"secrets": {"p": {"source": "pw"}}, "env": {"PASSWORD": {"secret": "p"}}});
        let without_value: [&[(&str, Option<&str>)]; 2] = [&[], &[("pw", None)]];
        for secrets in without_value {
            let refused = apply(&mut launch(document.clone(), Policy::default(), secrets), true);
            let message = refused.err().expect("the task would start without its variable").to_string();
            assert!(message.contains("there is no secret 'pw' for this task"), "{message}");
        }
    }

    #[test]
    fn a_task_gets_its_secrets_as_variables_and_files() {
        let mut document = json!({
            "secrets": {"p": {"source": "shop/key"}}, "env": {"PASSWORD": {"secret": "p"}, "A": "b"},
            "container": {"type": "MESOS", "volumes": [
                {"containerPath": "certs/key", "secret": "p"}, {"containerPath": "/etc/key", "secret": "p"},
            ], "docker": {"image": "i", "forcePullImage": false, "privileged": false}},
        });
        let mut request = launch(document.clone(), Policy::default(), &[("shop/key", Some("hunter2"))]);
        let secrets = apply(&mut request, true).unwrap();
        assert_eq!(secrets.env, BTreeMap::from([("PASSWORD".to_owned(), "hunter2".to_owned())]));
        let volumes = &request.app.container.as_ref().unwrap().volumes;
        let host_path = format!("{SECRETS}/1");
        let mounted = Volume::Host { container_path: "/etc/key".to_owned(), host_path, mode: VolumeMode::Ro };
        assert_eq!(*volumes, [mounted]);

        let data = tempfile::tempdir().unwrap();
        let sandboxes = Sandboxes::open(data.path()).unwrap();
        let sandbox = sandboxes.new_path(&task(1), false);
        sandboxes.create(&sandbox, None).unwrap();
        let (file, user) = (sandbox.join(".secrets/1"), UnixUser::anyone());
        for (runtime, mode) in [(RuntimeKind::Process, 0o400), (RuntimeKind::Docker, 0o444)] {
            secrets.write(&sandbox, runtime, Some(&user), FilesUser::Agent).expect("run the tests as root");
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, mode, "{runtime}");
        }
        let read = |path: &str| fs::read_to_string(sandbox.join(path)).ok();
        assert_eq!(
            (read("certs/key"), read(".secrets/1")),
            (Some("hunter2".to_owned()), Some("hunter2".to_owned()))
        );
        delete_secrets(&sandboxes, &task_key(&task(1))).unwrap();
        delete_secrets(&sandboxes, &task_key(&task(1))).unwrap();
        assert_eq!((read("certs/key"), read(".secrets/1")), (None, None));

        let missing = apply(&mut launch(document.clone(), Policy::default(), &[("shop/key", None)]), true);
        assert!(missing.err().unwrap().to_string().contains("clusterctl secrets put shop/key"));
        document["container"].as_object_mut().unwrap().remove("docker");
        let process = apply(&mut launch(document, Policy::default(), &[("shop/key", Some("x"))]), true);
        assert!(process.err().unwrap().to_string().contains("must be relative"));
    }
}
