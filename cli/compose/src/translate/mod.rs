//! Translates a project into apps of one group. Pure: what it has to know of local files and of the cluster is an argument.
//!
//! Each part takes the keys that it knows from a `Setting`. A key that none has taken is rejected, so none is dropped silently.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod anonymous;
mod backups;
mod builds;
pub mod definition;
mod draft;
mod extensions;
mod lifecycle;
mod members;
mod mirrors;
mod names;
mod networks;
mod options;
mod placement;
mod ports;
mod route_rules;
mod schedules;
mod secrets;
mod setting;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

pub use self::anonymous::{AnonymousMounts, VolumeFacts};
pub use self::builds::{ImageBuild, images_of};
use self::definition::AppDefinition;
use self::draft::AppDraft;
pub(crate) use self::names::is_external_volume;
pub use self::names::{PROJECT_LABEL, SERVICE_LABEL, app_id, group_id};
pub use self::placement::on_machines;
pub use self::route_rules::runs_traefik;
pub use self::secrets::SecretOrigin;
use self::setting::{KeyReview, Setting};
pub use self::storage::{KeptFolder, LocalStorage, anchor_of, is_deleted_by_down, nested_volume};
use crate::project::Project;

/// What a local path is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalPath {
    /// It does not exist.
    Absent,
    /// A file of this many bytes.
    File(u64),
    /// A directory with nothing but the files that make Git keep it.
    EmptyDirectory,
    /// Any other directory.
    Directory,
    /// A socket, a pipe or a device.
    Special,
}

/// What a translation has to know besides the project.
pub struct Surroundings<'a> {
    /// Says what a local path is.
    pub local_path: &'a dyn Fn(&Path) -> LocalPath,
    /// Whether the cluster can store secrets.
    pub stores_secrets: bool,
    /// The names of the shared volumes that the project's group has already, and the ids of those of other groups.
    pub volumes: BTreeSet<String>,
}

/// A project in the terms of Gantry.
#[derive(Debug, Default)]
pub struct Translation {
    /// The definition of each service's app, by the name of the service.
    pub apps: BTreeMap<String, AppDefinition>,
    /// What [`Self::add_anonymous_volumes`] needs of each service.
    pub anonymous: BTreeMap<String, AnonymousMounts>,
    /// The images to build, in order.
    pub builds: Vec<ImageBuild>,
    /// The images that must come from the local Docker.
    pub local_images: BTreeSet<String>,
    /// The secrets to store, by their names in the cluster.
    pub secrets: BTreeMap<String, SecretOrigin>,
    /// Where the data of the volumes is on this machine.
    pub storage: LocalStorage,
    /// The services with a schedule that a preview does not run.
    pub paused_in_previews: BTreeSet<String>,
    /// The keys that have no effect, or another one than under Compose.
    pub warnings: Vec<String>,
}

/// All that keeps a project from being deployed, each with its file, line and key.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Untranslatable(pub Vec<String>);

fn with_extensions(project: &Project) -> Value {
    let mut config = project.config.clone();
    for (name, extensions) in &project.extensions {
        if let Some(service) = config["services"].get_mut(name).and_then(Value::as_object_mut) {
            service.extend(extensions.clone());
        }
    }
    config
}

/// Translates a project.
pub fn translate(project: &Project, surroundings: &Surroundings<'_>) -> Result<Translation, Untranslatable> {
    let config = with_extensions(project);
    let review = KeyReview::new(project);
    let root = review.root(&config);
    let mut translation = Translation::default();
    let mut drafts = begin_drafts(project, &root);
    for draft in &mut drafts {
        builds::read(project, &root, draft, &mut translation);
        backups::read(draft);
        options::read(draft);
        placement::read(draft);
        members::read(draft);
        ports::read(draft);
        secrets::read(project, &root, surroundings, draft, &mut translation.secrets);
        secrets::read_passwords(project, &root, surroundings, draft, &mut translation.secrets);
    }
    builds::order(&mut translation.builds);
    networks::read(&root, &mut drafts);
    translation.storage = storage::read(project, &root, surroundings, &mut drafts);
    route_rules::read_labels(&mut drafts);
    lifecycle::read(project, &root, &mut drafts);
    let needed = Vec::from_iter(drafts.iter().flat_map(|draft| draft.app.dependencies.clone()));
    for draft in &mut drafts {
        let is_paused = schedules::read(draft, &needed) == Some(false);
        translation.paused_in_previews.extend(is_paused.then(|| draft.name.clone()));
    }
    // A declaration matters only to the services that use it.
    ["name", "volumes", "secrets", "configs", "networks"].iter().for_each(|key| root.get(key).accept());
    extensions::reject_near_misses(project, &root);
    mirrors::reject_on_volumes(project, &root);
    let of_project = mirrors::read(&root, mirrors::Protection::default());
    for draft in &mut drafts {
        let mut mounts = anonymous::read(project, draft);
        mounts.protection = mirrors::read(&draft.service, of_project);
        translation.anonymous.insert(draft.name.clone(), mounts);
    }
    translation.apps = drafts.into_iter().map(|draft| (draft.name.clone(), draft.app)).collect();
    root.reject_unread();
    translation.warnings = review.finish().map_err(Untranslatable)?;
    // Its warnings come when the images are known.
    translation.add_anonymous_volumes(&VolumeFacts::default())?;
    Ok(translation)
}

fn begin_drafts<'a>(project: &Project, root: &Setting<'a>) -> Vec<AppDraft<'a>> {
    let mut owners = BTreeMap::new();
    let begin = |(name, service): (String, Setting<'a>)| {
        let id = app_id(&project.name, &name);
        if id.ends_with('/') {
            service.reject("needs a letter or a digit in its name");
        } else if let Some(other) = owners.insert(id.clone(), name.clone()) {
            service.reject(format!("would be the same app as {other}, {id}: rename one of them"));
        }
        let labels =
            [(PROJECT_LABEL.into(), project.name.clone()), (SERVICE_LABEL.into(), name.clone())].into();
        let app = AppDefinition { id, labels, plain_env: true, ..AppDefinition::default() };
        AppDraft { name, service, app, writes_data: false, stops_first_as_worker: false }
    };
    let drafts: Vec<_> = root.get("services").entries().into_iter().map(begin).collect();
    if drafts.is_empty() {
        root.get("services").reject("has no service to run; --profile enables those that have `profiles`");
    }
    drafts
}
