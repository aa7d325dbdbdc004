//! Anonymous volumes: mounts without a source, and the `VOLUME`s of an image that no mount covers.
//!
//! Compose passes them from a container to the one that replaces it. Here each is a shared volume with data for each instance. A
//! service keeps the names that its deployed app has, and otherwise takes unused ones: so it starts fresh after `down`, which
//! deletes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use spec::app::{DockerParameter, SharedVolume};

use super::definition::{AppDefinition, SharedMount};
use super::draft::{AppDraft, push_unique};
use super::names::of_path;
use super::{PROJECT_LABEL, Translation, Untranslatable};
use crate::project::Project;

const PREFIX: &str = "anonymous.";
/// Room that a name leaves for the number that makes it unique.
const NUMBER_BYTES: usize = 8;
/// Longest chain of `volumes_from`.
const LENDERS_MAX: usize = 2;

/// What is known only once the images are there. Services are the keys.
#[derive(Debug, Default)]
pub struct VolumeFacts {
    /// The `VOLUME`s of the images.
    pub of_images: BTreeMap<String, Vec<String>>,
    /// The mounts of the deployed apps.
    pub deployed: BTreeMap<String, Vec<SharedVolume>>,
    /// The names of the shared volumes that exist.
    pub taken: BTreeSet<String>,
    /// Ends the names of the Docker volumes of global services, since nobody knows which of those exist. It lasts until `down`.
    pub generation: String,
}

impl VolumeFacts {
    /// The label of an app with its [`Self::generation`].
    pub const GENERATION_LABEL: &str = "gantry.volumes.generation";
}

/// What the file says about the anonymous volumes of a service.
#[derive(Clone, Debug, Default)]
pub struct AnonymousMounts {
    /// Those that it lists, without names.
    listed: Vec<SharedMount>,
    /// The targets of its other mounts.
    covered: BTreeSet<PathBuf>,
    /// The services of `volumes_from`, and whether it may only read their volumes.
    lenders: Vec<(String, bool)>,
    starts_first: bool,
    stops_first_as_worker: bool,
    is_global: bool,
    names_grace_period: bool,
    pub(super) protection: super::mirrors::Protection,
}

/// Runs when the service has all its other mounts.
pub(super) fn read(project: &Project, draft: &mut AppDraft<'_>) -> AnonymousMounts {
    draft.app.keep_changed_files = draft.app.files.iter().any(|files| !files.read_only);
    let mut listed = Vec::new();
    for (index, mount) in draft.service.get("volumes").items().into_iter().enumerate() {
        if mount.value["type"] != "volume" || !mount.get("source").text().unwrap_or_default().is_empty() {
            continue;
        }
        let target = mount.get("target").text().unwrap_or_default();
        let no_copy = mount.at("volume.nocopy").flag();
        if project.mount_flag(&draft.name, index, "x-persistent") == Some(false) {
            draft.parameter("volume", &target);
        } else {
            listed.push(SharedMount {
                target,
                read_only: mount.get("read_only").flag(),
                no_copy,
                ..SharedMount::default()
            });
        }
    }
    let lender =
        |text: String| (text.split(':').next().unwrap_or_default().to_owned(), text.ends_with(":ro"));
    AnonymousMounts {
        stops_first_as_worker: draft.stops_first_as_worker,
        listed,
        covered: targets_of(&draft.app),
        lenders: draft.service.get("volumes_from").texts().into_iter().map(lender).collect(),
        starts_first: draft.service.at("deploy.update_config.order").value == "start-first",
        is_global: draft.is_global(),
        names_grace_period: draft.app.task_kill_grace_period_seconds.is_some(),
        protection: Default::default(),
    }
}

fn targets_of(app: &AppDefinition) -> BTreeSet<PathBuf> {
    let of_parameters =
        app.container.docker.parameters.iter().filter_map(|DockerParameter { key, value }| {
            match key.as_str() {
                "tmpfs" => value.split(':').next(),
                "volume" => value.split(':').take(2).last(),
                "mount" => value.split(',').find_map(|field| field.strip_prefix("target=")),
                _ => None,
            }
        });
    of_parameters
        .chain(app.shared_volumes.iter().map(|mount| mount.target.as_str()))
        .chain(app.files.iter().map(|files| files.target.as_str()))
        .chain(app.container.volumes.iter().map(|mount| mount.container_path.as_str()))
        .map(PathBuf::from)
        .collect()
}

impl Translation {
    /// Gives the apps their anonymous volumes, in place of those that they have. Returns warnings.
    pub fn add_anonymous_volumes(&mut self, facts: &VolumeFacts) -> Result<Vec<String>, Untranslatable> {
        let mut warnings = Vec::new();
        let mut errors = Vec::new();
        for (service, app) in &mut self.apps {
            let Some(own) = self.anonymous.get(service) else { continue };
            app.shared_volumes.retain(|mount| {
                !mount.name.starts_with(PREFIX) || own.covered.contains(Path::new(&mount.target))
            });
            let mounts = mounts_of(&self.anonymous, service, facts, 0);
            let Some(first) = mounts.first().map(|mount| mount.target.clone()) else { continue };
            let is_other_kind = |(lender, _): &(String, bool)| {
                self.anonymous.get(lender).is_some_and(|other| other.is_global != own.is_global)
            };
            let is_split =
                own.lenders.iter().any(is_other_kind) && mounts.iter().any(|mount| !mount.per_instance);
            if let Some(key) = spreading_key(app).or(is_split.then_some("`mode: global`")) {
                errors.push(format!(
                    "services.{service}: its anonymous volume or VOLUME at {first} is on one machine, which rules out {key}. {}If the \
                     data may end with each task, add `{{type: volume, target: {first}, x-persistent: false}}` to `volumes`",
                    if app.members { "Mount a named volume there. " } else { "" }
                ));
            } else if app.per_agent {
                warnings.push(format!("services.{service}: {first} is a volume of Docker on each machine, and `down` keeps those"));
                mounts.iter().for_each(|mount| add_to_each_machine(app, mount, &facts.generation));
                app.labels.insert(VolumeFacts::GENERATION_LABEL.to_owned(), facts.generation.clone());
            } else {
                app.indexed |= mounts.iter().any(|mount| mount.per_instance);
                if app.indexed || !own.starts_first && mounts.iter().any(|mount| !mount.read_only) {
                    app.upgrade_strategy.maximum_over_capacity = Some(0.0);
                    let share = &mut app.upgrade_strategy.minimum_health_capacity;
                    // An indexed app stops one task at a time, whatever this says.
                    *share = share.filter(|share| app.indexed || *share < 1.0).or(Some(0.0));
                }
                if app.indexed && own.stops_first_as_worker {
                    // It stops first anyway, and a database must not restart because another service comes to depend on it.
                    app.upgrade_strategy.minimum_health_capacity = Some(1.0);
                }
                if app.indexed && own.starts_first {
                    warnings.push(format!("services.{service}: a task stops before its successor starts, which takes over {first}"));
                }
                app.shared_volumes.extend(mounts);
            }
        }
        self.protect_volumes();
        for (service, app) in &mut self.apps {
            if self.anonymous.get(service).is_some_and(|own| !own.names_grace_period) {
                app.task_kill_grace_period_seconds = Some(super::lifecycle::default_grace_seconds(app));
            }
        }
        if errors.is_empty() { Ok(warnings) } else { Err(Untranslatable(errors)) }
    }
}

/// Returns the key that needs more than one machine.
fn spreading_key(app: &AppDefinition) -> Option<&'static str> {
    let spreads =
        |[_, operator, max]: &[String; 3]| operator == "MAX_PER" && max.parse().ok() < app.instances;
    let limit = app.constraints.iter().any(spreads).then_some("`max_replicas_per_node`");
    app.autoscale.as_ref().map(|_| "`x-autoscale`").or(limit).or(app.members.then_some("`x-members`"))
}

fn add_to_each_machine(app: &mut AppDefinition, mount: &SharedMount, generation: &str) {
    let project = app.labels.get(PROJECT_LABEL).map_or("", String::as_str);
    let mode = if mount.read_only { "ro" } else { "rw" };
    let copying = if mount.no_copy { ",nocopy" } else { "" };
    let value = format!("{project}_{}{generation}:{}:{mode}{copying}", mount.name, mount.target);
    push_unique(&mut app.container.docker.parameters, DockerParameter { key: "volume".to_owned(), value });
}

/// As in Docker, a service's own mounts hide those of `volumes_from`, and these hide the `VOLUME`s of its image.
fn mounts_of(
    services: &BTreeMap<String, AnonymousMounts>,
    service: &str,
    facts: &VolumeFacts,
    depth: usize,
) -> Vec<SharedMount> {
    let Some(own) = services.get(service).filter(|_| depth <= LENDERS_MAX) else { return Vec::new() };
    let prefix = format!("{PREFIX}{service}.");
    let deployed =
        || facts.deployed.get(service).into_iter().flatten().filter(|mount| mount.name.starts_with(&prefix));
    let borrowed = own.lenders.iter().rev().flat_map(|(lender, is_read_only)| {
        let lent = mounts_of(services, lender, facts, depth + 1).into_iter();
        lent.map(|mount| SharedMount {
            per_instance: false,
            read_only: mount.read_only || *is_read_only,
            ..mount
        })
    });
    // The image of a service that is not deployed now, or only planned, may be unknown.
    let declared = facts.of_images.get(service).cloned();
    let mut declared = declared.unwrap_or_else(|| deployed().map(|mount| mount.target.clone()).collect());
    declared.sort();
    let declared = declared.into_iter().map(|target| SharedMount { target, ..SharedMount::default() });

    let mut covered = own.covered.clone();
    let mut mounts: Vec<SharedMount> = Vec::new();
    for mut mount in own.listed.iter().cloned().chain(borrowed).chain(declared) {
        let target: PathBuf = Path::new("/").join(&mount.target).components().collect();
        if !covered.insert(target.clone()) {
            continue;
        }
        mount.target = target.display().to_string();
        if mount.name.is_empty() {
            let is_free = |name: &String| {
                !facts.taken.contains(name)
                    && deployed().all(|other| other.name != *name)
                    && mounts.iter().all(|other| other.name != *name)
            };
            let first: String = prefix
                .chars()
                .chain(of_path(&mount.target).chars())
                .take(SharedVolume::NAME_BYTES_MAX - NUMBER_BYTES)
                .collect();
            let mut names =
                std::iter::once(first.clone()).chain((2..u32::MAX).map(|number| format!("{first}.{number}")));
            let kept =
                deployed().find(|other| Path::new(&other.target) == target).map(|other| other.name.clone());
            mount.name = kept.or_else(|| names.find(is_free)).unwrap_or_default();
            mount.per_instance = true;
        }
        mounts.push(mount);
    }
    mounts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `db` has a volume at /db and an image with three `VOLUME`s, and `backup` reads its volumes.
    fn project() -> (Translation, VolumeFacts) {
        let db = AnonymousMounts { covered: ["/db".into()].into(), ..AnonymousMounts::default() };
        let backup = AnonymousMounts { lenders: vec![("db".into(), true)], ..AnonymousMounts::default() };
        let translation = Translation {
            apps: ["db", "backup"].map(|name| (name.to_owned(), AppDefinition::default())).into(),
            anonymous: [("db".into(), db), ("backup".into(), backup)].into(),
            ..Translation::default()
        };
        let declared = ["/db/", "/db/data/", "db/data"].map(String::from).to_vec();
        let of_images = [("db".into(), declared), ("backup".into(), vec!["/db/data".into()])].into();
        (translation, VolumeFacts { of_images, ..VolumeFacts::default() })
    }

    #[test]
    fn a_volume_of_an_image_is_kept_below_another_mount_and_is_lent() {
        let (mut translation, facts) = project();
        translation.add_anonymous_volumes(&facts).unwrap();
        for (service, flag) in [("db", "perInstance"), ("backup", "readOnly")] {
            let expected = json!([{"name": "anonymous.db.db--data", "target": "/db/data", flag: true}]);
            assert_eq!(json!(translation.apps[service].shared_volumes), expected);
        }
    }

    #[test]
    fn only_a_deployed_service_keeps_its_volume_even_if_its_image_is_unknown() {
        let (mut translation, mut facts) = project();
        facts.taken.insert("anonymous.db.db--data".into());
        translation.add_anonymous_volumes(&facts).unwrap();
        let fresh = translation.apps["db"].shared_volumes.clone();
        assert_eq!(fresh[0].name, "anonymous.db.db--data.2");

        facts.taken.insert(fresh[0].name.clone());
        facts.deployed.insert("db".into(), serde_json::from_value(json!(fresh)).unwrap());
        facts.of_images.clear();
        translation.add_anonymous_volumes(&facts).unwrap();
        assert_eq!(translation.apps["db"].shared_volumes, fresh);
    }

    #[test]
    fn a_service_that_needs_several_machines_is_refused() {
        let (mut translation, facts) = project();
        let db = translation.apps.get_mut("db").unwrap();
        db.instances = Some(2);
        db.constraints.push(["hostname", "MAX_PER", "1"].map(String::from));
        let error = translation.add_anonymous_volumes(&facts).unwrap_err().to_string();
        assert!(error.contains("max_replicas_per_node") && error.contains("/db/data"), "{error}");
    }
}
