//! Decides what each mount becomes: shipped files, a shared volume, a volume of Docker, or a directory of the machine.

mod folders;
mod named;
mod one_machine;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub use self::folders::{KeptFolder, nested_volume};
pub use self::named::is_deleted_by_down;
use spec::task::host_paths::{ANCHOR_PREFIX, ANCHORS_DIRECTORY, anchor_name, holds_no_data};

use super::Surroundings;
use super::definition::{ContainerMount, SharedMount};
use super::draft::{AppDraft, push_unique};
use super::setting::Setting;
use crate::project::Project;

/// What the shared volumes of a project stand for on this machine, by their names.
#[derive(Debug, Default)]
pub struct LocalStorage {
    /// Those of local folders.
    pub folders: BTreeMap<String, KeptFolder>,
    /// The volumes of Docker that Compose uses in place of the others.
    pub docker_names: BTreeMap<String, String>,
    /// Those that the project expects to exist.
    pub external: BTreeSet<String>,
    /// The single files of which each task gets a copy that it may write to, by service and target.
    pub copied_files: BTreeMap<(String, String), PathBuf>,
    /// The absolute paths that may hold data, by the services that mount them.
    pub host_paths: BTreeMap<String, BTreeSet<String>>,
}

/// One entry of `volumes`.
#[derive(Clone)]
struct ServiceMount<'a> {
    setting: Setting<'a>,
    /// The index of the service.
    user: usize,
    source: MountSource,
    target: String,
    is_read_only: bool,
    /// What `x-persistent` says about it.
    is_persistent: Option<bool>,
    /// What `x-backup` says about it, if it is a path of the machine.
    is_backed_up: Option<bool>,
}

#[derive(Clone, PartialEq)]
enum MountSource {
    /// A path of the machine that has the project.
    Local(PathBuf),
    /// A path of the machine that runs the task.
    Host(PathBuf),
    /// The key of a declared volume.
    Named(String),
    Anonymous,
    Memory,
}

struct StoragePlan<'a> {
    project: &'a Project,
    root: &'a Setting<'a>,
    surroundings: &'a Surroundings<'a>,
    mounts: Vec<ServiceMount<'a>>,
    /// Whether each service is global.
    is_global: Vec<bool>,
    /// The local directories that become volumes.
    kept: BTreeSet<PathBuf>,
}

pub(super) fn read<'a>(
    project: &'a Project,
    root: &'a Setting<'a>,
    surroundings: &'a Surroundings<'a>,
    drafts: &mut [AppDraft<'a>],
) -> LocalStorage {
    let mounts = (0..drafts.len()).flat_map(|user| mounts_of(project, root, drafts, user, 0)).collect();
    let is_global = drafts.iter().map(AppDraft::is_global).collect();
    let mut plan = StoragePlan { project, root, surroundings, mounts, is_global, kept: BTreeSet::new() };
    plan.kept = plan.kept_folders(drafts);
    let mut storage = LocalStorage::default();
    for mount in &plan.mounts {
        let draft = &mut drafts[mount.user];
        match &mount.source {
            MountSource::Local(path) => plan.add_local(draft, mount, path, &mut storage),
            MountSource::Host(path) => {
                plan.add_host(draft, mount, path);
                if !is_system_path(path) && !draft.is_global() {
                    storage
                        .host_paths
                        .entry(draft.name.clone())
                        .or_default()
                        .insert(path.display().to_string());
                }
            }
            MountSource::Named(key) => plan.add_named(draft, mount, key, &mut storage),
            MountSource::Anonymous => {}
            MountSource::Memory => add_memory(draft, mount),
        }
    }
    super::members::divide_volumes(surroundings, drafts);
    one_machine::read(&plan.mounts, drafts);
    share_constraints(drafts);
    storage
}

/// Returns the mounts of a service, with those that it has from others.
fn mounts_of<'a>(
    project: &Project,
    root: &Setting<'a>,
    drafts: &[AppDraft<'a>],
    user: usize,
    depth: usize,
) -> Vec<ServiceMount<'a>> {
    let (service, mut mounts) = (&drafts[user].service, BTreeMap::new());
    for from in service.get("volumes_from").items() {
        let text = from.text().unwrap_or_default();
        let (name, mode) = text.split_once(':').unwrap_or((&text, ""));
        let Some(other) = drafts.iter().position(|draft| draft.name == name).filter(|_| depth < 2) else {
            from.refuse("name a service of the project that has the volumes itself");
            continue;
        };
        for mount in mounts_of(project, root, drafts, other, depth + 1) {
            let is_read_only = mount.is_read_only || mode == "ro";
            mounts.insert(mount.target.clone(), ServiceMount { user, is_read_only, ..mount });
        }
    }
    let [of_service, of_project] = [service, root].map(|scope| scope.get("x-persistent"));
    for (index, setting) in service.get("volumes").items().into_iter().enumerate() {
        let Some(source) = source_of(project, root, &setting) else { continue };
        let (target, is_read_only) =
            (setting.get("target").text().unwrap_or_default(), setting.get("read_only").flag());
        // It has no effect on Linux.
        setting.get("consistency").accept();
        if matches!(source, MountSource::Named(_) | MountSource::Anonymous) {
            setting.at("bind.selinux").ignore("it is for the paths of a machine, not for volumes");
        }
        let own = project.mount_flag(&drafts[user].name, index, "x-persistent");
        let is_persistent = own.or_else(|| {
            [&of_service, &of_project]
                .into_iter()
                .find_map(|scope| folders::persistence(project, scope, &source))
        });
        let of_mount = project.mount_flag(&drafts[user].name, index, "x-backup");
        if of_mount.is_some() && !matches!(source, MountSource::Host(_)) {
            setting.warn(
                "has `x-backup`, which is ignored here: it belongs to an entry of the top-level `volumes`",
            );
        }
        let declared = setting.get("source").text().unwrap_or_default();
        let is_backed_up = of_mount.or_else(|| project.volume_flag(&declared, "x-backup"));
        mounts.insert(
            target.clone(),
            ServiceMount { setting, user, source, target, is_read_only, is_persistent, is_backed_up },
        );
    }
    mounts.into_values().collect()
}

fn source_of(project: &Project, root: &Setting<'_>, mount: &Setting<'_>) -> Option<MountSource> {
    let source = mount.get("source").text().unwrap_or_default();
    let path = PathBuf::from(&source);
    let is_in_project = project.directory.parent().is_some() && path.starts_with(&project.directory);
    Some(match mount.get("type").text().unwrap_or_default().as_str() {
        "bind" if is_in_project || project.relative_sources.contains(&path) => MountSource::Local(path),
        "bind" => MountSource::Host(path),
        "volume" if source.is_empty() => MountSource::Anonymous,
        "volume" => {
            let options = &root.get("volumes").get(&source).value["driver_opts"];
            let is_bind = options["o"] == "bind" || options["o"] == "rbind";
            let is_writable_bind = ["bind,rw", "rw,bind", "rbind,rw", "rw,rbind"]
                .iter()
                .any(|spelling| options["o"] == *spelling);
            let is_local = |device: &Path| device.is_relative() || device.starts_with(&project.directory);
            match options["device"].as_str().map(Path::new) {
                Some(device) if is_bind && is_local(device) => {
                    MountSource::Local(project.directory.join(device).components().collect())
                }
                Some(device) if (is_bind || is_writable_bind) && !is_local(device) => {
                    MountSource::Host(device.to_owned())
                }
                _ => MountSource::Named(source),
            }
        }
        "tmpfs" => MountSource::Memory,
        _ => {
            mount.refuse("the types of mounts are bind, volume and tmpfs");
            return None;
        }
    })
}

impl StoragePlan<'_> {
    /// Adds a shared volume or, for a global service, one on each machine.
    fn add_volume(
        &self,
        draft: &mut AppDraft<'_>,
        mount: &ServiceMount<'_>,
        mut volume: SharedMount,
        is_sharer: impl Fn(&ServiceMount<'_>) -> bool,
    ) {
        if !draft.is_global() {
            volume.target = mount.target.clone();
            volume.read_only = mount.is_read_only;
            draft.writes_data |= !mount.is_read_only;
            return push_unique(&mut draft.app.shared_volumes, volume);
        }
        if self.mounts.iter().any(|other| is_sharer(other) && !self.is_global[other.user]) {
            return mount
                .setting
                .refuse("a volume is on one machine, so a global service cannot share it with others");
        }
        if volume.sub_path.is_some() {
            return mount.setting.refuse("a global service can only have whole volumes that start empty");
        }
        mount
            .setting
            .warn("is a separate volume of Docker on each machine, and `down --volumes` keeps those");
        let name = format!("{}_{}", self.project.name, volume.name);
        add_docker_volume(draft, mount, &name, None, &[]);
    }

    fn add_host(&self, draft: &mut AppDraft<'_>, mount: &ServiceMount<'_>, path: &Path) {
        let (setting, bind) = (&mount.setting, mount.setting.get("bind"));
        [bind.get("create_host_path"), setting.at("volume.nocopy")].iter().for_each(Setting::accept);
        bind.get("selinux").ignore("label the directory on the machines");
        let mode = if mount.is_read_only { "ro" } else { "rw" };
        match bind.get("propagation").text().filter(|propagation| propagation != "rprivate") {
            Some(propagation) => {
                draft.parameter(
                    "volume",
                    &format!("{}:{}:{mode},{propagation}", path.display(), mount.target),
                );
            }
            None => {
                draft.app.container.volumes.push(ContainerMount {
                    container_path: mount.target.clone(),
                    host_path: Some(path.to_owned()),
                    mode: Some(if mount.is_read_only { "RO" } else { "RW" }),
                    ..ContainerMount::default()
                });
            }
        }
        // A task that moved would find an empty directory. An anchor keeps it with its data, and with all that read what it writes.
        let written = self.mounts.iter().filter(|other| !other.is_read_only && !self.is_global[other.user]);
        let written = written.filter_map(|other| match &other.source {
            MountSource::Host(written) if !is_system_path(written) && path.starts_with(written) => {
                Some(written)
            }
            _ => None,
        });
        if let Some(outermost) = written.min().filter(|_| !draft.is_global()) {
            let name = anchor_name(outermost);
            if mount.is_backed_up == Some(false) && path == outermost {
                push_unique(&mut draft.app.backup_exclude, name.clone());
            }
            push_unique(
                &mut draft.app.shared_volumes,
                SharedMount {
                    target: format!("{ANCHORS_DIRECTORY}/{name}"),
                    name,
                    no_copy: true,
                    ..SharedMount::default()
                },
            );
            draft.writes_data |= !mount.is_read_only;
            if draft.app.constraints.is_empty() {
                let path = path.display();
                setting.warn(format!(
                    "is {path} of the machine that has data there, or else of any, and keeps the service there"
                ));
            }
        }
    }
}

/// Returns the name of a volume that holds an app on the machine where its host directories are written.
pub fn anchor_of(app: &super::AppDefinition) -> Option<&str> {
    let mut anchors = app.shared_volumes.iter().filter(|mount| mount.target.starts_with(ANCHORS_DIRECTORY));
    anchors.find(|mount| mount.name.starts_with(ANCHOR_PREFIX)).map(|mount| &*mount.name)
}

fn is_system_path(path: &Path) -> bool {
    path.parent().is_none() || holds_no_data(path)
}

fn add_docker_volume(
    draft: &mut AppDraft<'_>,
    mount: &ServiceMount<'_>,
    name: &str,
    driver: Option<&str>,
    options: &[String],
) {
    let mut fields =
        vec!["type=volume".to_owned(), format!("source={name}"), format!("target={}", mount.target)];
    fields.extend(mount.is_read_only.then(|| "readonly".to_owned()));
    fields.extend(mount.setting.at("volume.nocopy").flag().then(|| "volume-nocopy".to_owned()));
    fields.extend(driver.map(|driver| format!("volume-driver={driver}")));
    fields.extend(options.iter().map(|option| format!("volume-opt={option}")));
    let quoted = |field: String| {
        if field.contains([',', '"']) { format!("\"{}\"", field.replace('"', "\"\"")) } else { field }
    };
    draft.parameter("mount", &fields.into_iter().map(quoted).collect::<Vec<_>>().join(","));
    draft.writes_data |= !mount.is_read_only;
}

fn add_memory(draft: &mut AppDraft<'_>, mount: &ServiceMount<'_>) {
    let options = [
        mount.setting.at("tmpfs.size").text().map(|size| format!("size={size}")),
        mount.setting.at("tmpfs.mode").count().map(|mode| format!("mode={mode:o}")),
        mount.is_read_only.then(|| "ro".to_owned()),
    ];
    let options = options.into_iter().flatten().collect::<Vec<_>>().join(",");
    draft.parameter("tmpfs", format!("{}:{options}", mount.target).trim_end_matches(':'));
}

/// Services that share a volume run on one machine, so whichever starts first has to choose one that suits them all.
fn share_constraints(drafts: &mut [AppDraft<'_>]) {
    let mut groups: Vec<(BTreeSet<String>, Vec<usize>)> = Vec::new();
    for (index, draft) in drafts.iter().enumerate() {
        let mut volumes: BTreeSet<String> =
            draft.app.shared_volumes.iter().map(|mount| mount.name.clone()).collect();
        let mut members = vec![index];
        let connected: Vec<_> = groups.extract_if(.., |(other, _)| !other.is_disjoint(&volumes)).collect();
        for (other, others) in connected {
            volumes.extend(other);
            members.extend(others);
        }
        groups.push((volumes, members));
    }
    for (_, members) in groups {
        let constraints = members.iter().flat_map(|member| drafts[*member].app.constraints.clone());
        let constraints: Vec<_> = constraints.filter(|constraint| constraint[1] != "MAX_PER").collect();
        for member in members {
            constraints
                .iter()
                .for_each(|constraint| push_unique(&mut drafts[member].app.constraints, constraint.clone()));
        }
    }
}
