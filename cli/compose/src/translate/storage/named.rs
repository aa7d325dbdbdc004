//! Finds the shared volume of a declared one. An existing volume is kept when its declaration changes.

use std::path::PathBuf;

use super::{LocalStorage, ServiceMount, StoragePlan, add_docker_volume};
use crate::project::Project;
use crate::translate::definition::SharedMount;
use crate::translate::draft::AppDraft;
use crate::translate::names::{EXTERNAL, group_id};

/// The beginning of the names of volumes with a `name`, by which other projects find them.
const NAMED: &str = "named.";

impl StoragePlan<'_> {
    pub(super) fn add_named(
        &self,
        draft: &mut AppDraft<'_>,
        mount: &ServiceMount<'_>,
        key: &str,
        storage: &mut LocalStorage,
    ) {
        let declared = self.root.get("volumes").get(key);
        let setting = &mount.setting;
        let full_name = declared.get("name").text().unwrap_or_else(|| key.to_owned());
        [declared.get("labels"), setting.at("volume.labels")]
            .iter()
            .for_each(|labels| labels.ignore("volumes have no labels"));
        let driver = declared.get("driver").text().unwrap_or_else(|| "local".to_owned());
        let mut options = declared.get("driver_opts").pairs();
        options.retain(|option| !option.ends_with('='));
        if driver != "local" || !options.is_empty() {
            declared
                .warn("is made by the Docker of each machine that needs it, and `down --volumes` keeps it");
            return add_docker_volume(draft, mount, &full_name, Some(&driver), &options);
        }
        let is_external = declared.get("external").flag();
        let names = possible_names(self.project, key);
        let existing = &self.surroundings.volumes;
        let is_public = is_external || own_name(&self.project.name, &full_name).is_none();
        let foreign = || existing.iter().find(|id| is_public && is_known_as(id, &full_name));
        let name = match draft.is_global() {
            true if is_external => format!("{EXTERNAL}{full_name}"),
            true => own_name(&self.project.name, &full_name).unwrap_or(&full_name).to_owned(),
            false => names
                .iter()
                .find(|name| existing.contains(*name))
                .or_else(foreign)
                .unwrap_or(&names[0])
                .clone(),
        };
        if name.starts_with('/') {
            declared.warn(format!("is the volume {name} of another project"));
        }
        match self.project.volume_flag(key, "x-backup") {
            Some(false) if !draft.is_global() => draft.app.backup_exclude.push(name.clone()),
            None if self.project.locate(&["volumes", key, "x-backup"]).is_some() => {
                declared.get("x-backup").reject("must be true or false")
            }
            _ => {}
        }
        storage.external.extend(is_external.then(|| name.clone()));
        storage.docker_names.insert(name.clone(), full_name);
        let volume = SharedMount {
            name,
            no_copy: setting.at("volume.nocopy").flag(),
            sub_path: setting.at("volume.subpath").text().map(PathBuf::from),
            ..SharedMount::default()
        };
        self.add_volume(draft, mount, volume, |other| other.source == mount.source);
    }
}

/// Returns a name of Docker without the project's prefix, if it has that.
fn own_name<'a>(project: &str, full_name: &'a str) -> Option<&'a str> {
    let name = full_name.strip_prefix(project)?.strip_prefix('_')?;
    name.starts_with(|first: char| first.is_ascii_alphanumeric()).then_some(name)
}

/// Returns the name that a new volume gets, and then those that it had under other declarations or in 0.4.
fn possible_names(project: &Project, key: &str) -> Vec<String> {
    let all = &project.config["volumes"];
    let full_name = |key: &str| all[key]["name"].as_str().unwrap_or(key).to_owned();
    let first_name = |key: &str| match own_name(&project.name, &full_name(key)) {
        _ if all[key]["external"] == true => format!("{EXTERNAL}{}", full_name(key)),
        Some(own) => own.to_owned(),
        None => format!("{NAMED}{}", full_name(key)),
    };
    let full = full_name(key);
    let short = own_name(&project.name, &full).unwrap_or(&full);
    let earlier = [
        format!("{NAMED}{full}"),
        short.to_owned(),
        format!("{EXTERNAL}{full}"),
        format!("{EXTERNAL}{short}"),
    ];
    let others = all.as_object().into_iter().flatten().filter(|(other, _)| full_name(other) != full);
    let taken: Vec<String> = others.map(|(other, _)| first_name(other)).collect();
    [first_name(key)].into_iter().chain(earlier.into_iter().filter(|name| !taken.contains(name))).collect()
}

/// Whether the volume of another project with this id would have `full_name` in Docker.
fn is_known_as(id: &str, full_name: &str) -> bool {
    let Some((group, name)) = id.rsplit_once('/') else { return false };
    let project = full_name.strip_suffix(name).and_then(|rest| rest.strip_suffix('_'));
    [NAMED, EXTERNAL].iter().any(|prefix| name.strip_prefix(prefix) == Some(full_name))
        || project.is_some_and(|project| group_id(project) == group)
}

/// Whether `down --volumes` deletes a volume of the project's group. Compose deletes no folder, and with the project's files only
/// the volumes that they declare.
pub fn is_deleted_by_down(project: Option<&Project>, name: &str) -> bool {
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let is_own = |project: &Project| {
        let declared = project.config["volumes"].as_object().into_iter().flatten();
        let mut matching =
            declared.filter(|(key, _)| possible_names(project, key).iter().any(|own| own == name)).peekable();
        // The empty volume that holds the users of a service's network on its machine.
        let mut services = project.config["services"].as_object().into_iter().flatten();
        let is_anchor = services.any(|(service, _)| name == crate::translate::networks::anchor_name(service));
        (is_anchor || matching.peek().is_some()) && matching.all(|(_, volume)| volume["external"] != true)
    };
    has_prefix(&["anonymous.", "view."])
        || !has_prefix(&["dir.", super::folders::FILE, "host.", EXTERNAL]) && project.is_none_or(is_own)
}
