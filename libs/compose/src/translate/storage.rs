//! Decides what each mount becomes: shipped files, a shared volume, a volume of Docker, or a directory of the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::definition::{ContainerMount, Files, SharedMount};
use super::draft::{AppDraft, push_unique};
use super::names::{EXTERNAL, of_path};
use super::setting::Setting;
use super::{LocalPath, Surroundings};
use crate::project::Project;

/// Directories of a machine that hold no data of a service.
const SYSTEM_PATHS: &[&str] = &[
    "/dev",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
];
/// Names of directories that programs write to, besides those that end in `data`.
const DATA_NAMES: &[&str] = &["backups", "database", "db", "logs", "storage", "uploads"];
/// Where a container has the empty volumes that keep it on the machine with its host directories.
const ANCHORS: &str = "/.gantry";

/// One entry of `volumes`.
#[derive(Clone)]
struct ServiceMount<'a> {
    setting: Setting<'a>,
    /// The index of the service.
    user: usize,
    source: MountSource,
    target: String,
    is_read_only: bool,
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
) {
    let mounts = (0..drafts.len()).flat_map(|user| mounts_of(project, root, drafts, user, 0)).collect();
    let is_global = drafts.iter().map(AppDraft::is_global).collect();
    let mut plan = StoragePlan { project, root, surroundings, mounts, is_global, kept: BTreeSet::new() };
    plan.kept = plan.kept_directories();
    for mount in &plan.mounts {
        let draft = &mut drafts[mount.user];
        match &mount.source {
            MountSource::Local(path) => plan.add_local(draft, mount, path),
            MountSource::Host(path) => plan.add_host(draft, mount, path),
            MountSource::Named(key) => plan.add_named(draft, mount, key),
            MountSource::Anonymous => add_anonymous(draft, mount),
            MountSource::Memory => add_memory(draft, mount),
        }
    }
    share_constraints(drafts);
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
        from.warn(format!("takes the volumes that {name} lists, but not those that only its image declares"));
        for mount in mounts_of(project, root, drafts, other, depth + 1) {
            if mount.source == MountSource::Anonymous {
                from.refuse(&format!("give the volume at {} a name", mount.target));
            }
            let is_read_only = mount.is_read_only || mode == "ro";
            mounts.insert(mount.target.clone(), ServiceMount { user, is_read_only, ..mount });
        }
    }
    for setting in service.get("volumes").items() {
        let Some(source) = source_of(project, root, &setting) else { continue };
        let (target, is_read_only) =
            (setting.get("target").text().unwrap_or_default(), setting.get("read_only").flag());
        // It has no effect on Linux.
        setting.get("consistency").accept();
        if matches!(source, MountSource::Named(_) | MountSource::Anonymous) {
            setting.at("bind.selinux").ignore("it is for the paths of a machine, not for volumes");
        }
        mounts.insert(target.clone(), ServiceMount { setting, user, source, target, is_read_only });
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
            match options["device"].as_str().filter(|_| is_bind).map(Path::new) {
                Some(device) if device.is_relative() || device.starts_with(&project.directory) => {
                    MountSource::Local(project.directory.join(device).components().collect())
                }
                Some(device) => MountSource::Host(device.to_owned()),
                None => MountSource::Named(source),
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
    /// Returns the local directories whose content has to outlive tasks. Those within another one are left out.
    fn kept_directories(&self) -> BTreeSet<PathBuf> {
        let listed = self.root.get("x-persistent").texts();
        let listed: Vec<PathBuf> = listed.iter().map(|path| self.project.directory.join(path)).collect();
        if listed.iter().any(|path| matches!((self.surroundings.local_path)(path), LocalPath::File(_))) {
            self.root
                .get("x-persistent")
                .reject("takes only directories: move the file into one, and mount that");
        }
        let is_kept = |mount: &ServiceMount<'_>, path: &PathBuf| match (self.surroundings.local_path)(path) {
            LocalPath::Absent => true,
            LocalPath::File(_) | LocalPath::Special => false,
            _ if listed.contains(path) => true,
            _ if mount.is_read_only => false,
            LocalPath::EmptyDirectory => true,
            // A directory may appear after the first deployment, and must not take the place of the cluster's data.
            LocalPath::Directory => {
                self.surroundings.volumes.contains(&self.local_volume(path))
                    || holds_data(path, &mount.target)
            }
        };
        let kept = self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Local(path) if is_kept(mount, path) => Some(path.clone()),
            _ => None,
        });
        let kept: BTreeSet<PathBuf> = kept.collect();
        kept.iter()
            .filter(|path| !path.ancestors().skip(1).any(|outer| kept.contains(outer)))
            .cloned()
            .collect()
    }

    /// Returns the name of the volume of a local directory, which is the same wherever the project is checked out.
    fn local_volume(&self, path: &Path) -> String {
        let mut around = self.project.directory.ancestors().enumerate();
        let (up, inner) =
            around.find_map(|(up, base)| Some((up, path.strip_prefix(base).ok()?))).unwrap_or((0, path));
        format!("dir.{}", of_path(&("../".repeat(up) + &inner.to_string_lossy())))
    }

    fn add_local(&self, draft: &mut AppDraft<'_>, mount: &ServiceMount<'_>, path: &Path) {
        let (setting, found) = (&mount.setting, (self.surroundings.local_path)(path));
        let shown = Path::new(".").join(path.strip_prefix(&self.project.directory).unwrap_or(path));
        let shown = shown.display();
        // The agent makes the directory, so it needs no label and has no mounts below it.
        ["bind", "volume.nocopy"].iter().for_each(|key| setting.at(key).accept());
        if found == LocalPath::Special {
            return setting
                .refuse(&format!("{shown} is a socket, a pipe or a device, which cannot be shipped"));
        }
        if found == LocalPath::Absent && setting.at("bind.create_host_path").value == false {
            return setting.reject(format!("mounts {shown}, which does not exist"));
        }
        let outer = path.ancestors().find(|outer| self.kept.contains(*outer));
        let Some(outer) = outer.filter(|_| !matches!(found, LocalPath::File(_))) else {
            if !mount.is_read_only {
                let way = match found {
                    LocalPath::File(_) => "mount a directory that contains it, and list that",
                    _ => "list it",
                };
                setting.warn(format!(
                    "gives each task its own copy of {shown}, whose changes are lost. To keep and share them, {way} in \
                     `x-persistent`; otherwise add `:ro`"
                ));
            }
            return draft.app.files.push(Files {
                source: Some(path.to_owned()),
                target: mount.target.clone(),
                read_only: mount.is_read_only,
                ..Files::default()
            });
        };
        let name = self.local_volume(outer);
        let is_sharer = |other: &ServiceMount<'_>| matches!(&other.source, MountSource::Local(it) if it.starts_with(outer));
        let is_written = self.mounts.iter().any(|other| is_sharer(other) && !other.is_read_only);
        if found == LocalPath::Absent && (!is_written || path.extension().is_some()) {
            setting.warn(format!("mounts an empty directory, since {shown} does not exist"));
        }
        let mut volume = SharedMount { name, no_copy: true, ..SharedMount::default() };
        if let Some(inner) = path.strip_prefix(outer).ok().filter(|_| path != outer) {
            volume.sub_path = Some(inner.to_owned());
        }
        let has_content = (self.surroundings.local_path)(outer) == LocalPath::Directory;
        if has_content {
            volume.source = Some(outer.to_owned());
        }
        if !mount.is_read_only && (has_content || found == LocalPath::EmptyDirectory) {
            setting.warn(format!(
                "copies {shown} into a new volume once, and ignores later local changes; `:ro` ships them"
            ));
        }
        self.add_volume(draft, mount, volume, is_sharer);
    }

    fn add_named(&self, draft: &mut AppDraft<'_>, mount: &ServiceMount<'_>, key: &str) {
        let (declared, setting) = (self.root.get("volumes").get(key), &mount.setting);
        let full_name = declared.get("name").text().unwrap_or_else(|| key.to_owned());
        [declared.get("labels"), setting.at("volume.labels")]
            .iter()
            .for_each(|it| it.ignore("volumes have no labels"));
        let driver = declared.get("driver").text().unwrap_or_else(|| "local".to_owned());
        let mut options = declared.get("driver_opts").pairs();
        options.retain(|option| !option.ends_with('='));
        if driver != "local" || !options.is_empty() {
            declared
                .warn("is made by the Docker of each machine that needs it, and `down --volumes` keeps it");
            return add_docker_volume(draft, mount, &full_name, Some(&driver), &options);
        }
        let own_name = full_name.strip_prefix(&format!("{}_", self.project.name));
        let own_name = own_name.filter(|name| name.starts_with(|c: char| c.is_ascii_alphanumeric()));
        let name = match declared.get("external").flag() {
            true => format!("{EXTERNAL}{full_name}"),
            false => own_name.unwrap_or(&full_name).to_owned(),
        };
        if name.starts_with(EXTERNAL) && !self.surroundings.volumes.contains(&name) {
            declared.warn("starts empty: a volume of Docker on some machine is not a volume of the cluster");
        }
        let volume = SharedMount {
            name,
            no_copy: setting.at("volume.nocopy").flag(),
            sub_path: setting.at("volume.subpath").text().map(PathBuf::from),
            ..SharedMount::default()
        };
        self.add_volume(draft, mount, volume, |other| other.source == mount.source);
    }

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
        if volume.sub_path.is_some() || volume.source.is_some() {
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
                    secret: None,
                });
            }
        }
        if path.ends_with("docker.sock") && !draft.is_global() {
            setting.warn("shows only the containers of the machine that runs the task");
        }
        // A task that moved would find an empty directory. A volume keeps it where it is, with all that read what it writes.
        let written = self.mounts.iter().filter(|other| !other.is_read_only && !self.is_global[other.user]);
        let written = written.filter_map(|other| match &other.source {
            MountSource::Host(written) if !is_system_path(written) && path.starts_with(written) => {
                Some(written)
            }
            _ => None,
        });
        if let Some(outermost) = written.min().filter(|_| !draft.is_global()) {
            let name = format!("host.{}", of_path(&outermost.to_string_lossy()));
            push_unique(
                &mut draft.app.shared_volumes,
                SharedMount {
                    target: format!("{ANCHORS}/{name}"),
                    name,
                    no_copy: true,
                    ..SharedMount::default()
                },
            );
            draft.writes_data |= !mount.is_read_only;
            if draft.app.constraints.is_empty() {
                let path = path.display();
                setting.warn(format!(
                    "is {path} of the machine on which the service first runs, and keeps it there"
                ));
            }
        }
    }
}

fn is_system_path(path: &Path) -> bool {
    path.parent().is_none() || SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
}

/// Whether the names of a directory suggest that a program keeps its data there, rather than reading its configuration.
fn holds_data(source: &Path, target: &str) -> bool {
    let target = Path::new(target);
    let is_data = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        name.ends_with("data") || DATA_NAMES.contains(&name.as_str())
    };
    let is_program = ["/etc", "/docker-entrypoint-initdb.d"].iter().any(|path| target.starts_with(path));
    !is_program && (is_data(source) || is_data(target) || target.parent() == Some(Path::new("/var/lib")))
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

/// Compose passes such a volume on to the container that replaces one. With several tasks, each has its own, which ends with it.
fn add_anonymous(draft: &mut AppDraft<'_>, mount: &ServiceMount<'_>) {
    if draft.app.instances.is_none_or(|count| count > 1) || draft.app.autoscale.is_some() {
        mount.setting.warn("ends with each task, since the service has several");
        return draft.parameter("volume", &mount.target);
    }
    let name = format!("anonymous.{}.{}", draft.name, of_path(&mount.target));
    let no_copy = mount.setting.at("volume.nocopy").flag();
    let volume = SharedMount {
        name,
        target: mount.target.clone(),
        read_only: mount.is_read_only,
        no_copy,
        ..SharedMount::default()
    };
    push_unique(&mut draft.app.shared_volumes, volume);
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
