//! What the tasks of a configuration take from outside its definition: the image that a tag means, secrets, and artifacts.
//!
//! The first task that runs pins the image, and later tasks of that configuration get the same one, also after a rollback. A
//! restart or a change makes a new configuration, which resolves the tag again. Artifacts, and secrets that no release has
//! brought, are read at each start, so a rollback can only name them.

mod finished;

use std::collections::BTreeSet;

use base::ids::{GroupId, TreeId, TreeKey};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::task::image::{ImageHashes, ImagePin, pushed_name};

pub use self::finished::FinishedCounts;
use crate::model::{AppEntry, Command, GroupCommand, JobCommand, State, Task};

/// The inputs of one configuration of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskInputs {
    /// The version of the configuration ([`App::config_version`]).
    pub config: Timestamp,
    /// When they were first taken.
    pub since: Timestamp,
    /// The image; `None` while it is not pinned.
    pub image: Option<ImageHashes>,
    /// Whether the last result of the image's `HEALTHCHECK` in a wanted task was a pass.
    pub passes_image_check: bool,
    /// See [`TaskImage::anonymous_volume`](spec::task::image::TaskImage::anonymous_volume).
    pub anonymous_volume: Option<String>,
    /// Whether a rollback has brought the configuration back.
    pub is_restored: bool,
    /// The instances that `restart` leaves without a task.
    pub finished: FinishedCounts,
}

impl TaskInputs {
    pub(crate) fn new(config: Timestamp, since: Timestamp) -> Self {
        Self {
            config,
            since,
            image: None,
            passes_image_check: false,
            anonymous_volume: None,
            is_restored: false,
            finished: FinishedCounts::default(),
        }
    }
}

/// An input that a rollback has not brought back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unrestored<'s> {
    /// The secret with this name got another value at this time.
    Secret(&'s str, Timestamp),
    /// The artifact at this position of `fetch` has no checksum, so its content may be another one.
    Artifact(usize),
    /// The same for a position among the `artifacts` of the container with this name.
    ContainerArtifact(&'s str, usize),
}

impl AppEntry {
    /// Returns the inputs of the configuration with this version.
    pub fn inputs_of(&self, config: Timestamp) -> Option<&TaskInputs> {
        self.inputs.iter().rfind(|inputs| inputs.config == config)
    }

    /// Returns the image that the tasks of the configuration with this version run.
    pub fn image_of(&self, config: Timestamp) -> Option<&ImageHashes> {
        self.inputs_of(config)?.image.as_ref()
    }

    /// Whether tasks of the configuration `other` run the image that `config` has pinned, if it has pinned one.
    pub fn keeps_image(&self, config: Timestamp, other: Timestamp) -> bool {
        self.image_of(config).is_none_or(|image| self.image_of(other).is_some_and(|it| it.is_same(image)))
    }

    /// Replaces the inputs of a configuration.
    pub(crate) fn put_inputs(&mut self, inputs: TaskInputs) {
        self.inputs.retain(|other| other.config != inputs.config);
        self.inputs.push(inputs);
        // Earlier definitions take time to read.
        if self.inputs.len() > self.versions.len() {
            let kept: BTreeSet<Timestamp> = self.versions.iter().map(|app| app.config_version()).collect();
            self.inputs.retain(|inputs| kept.contains(&inputs.config));
        }
    }

    /// Gives the current configuration the inputs of the earlier one that it restores, which may be the same one.
    pub(crate) fn restore_inputs(&mut self, earlier: Timestamp) {
        let inputs = self.inputs_of(earlier).cloned().unwrap_or_else(|| TaskInputs::new(earlier, earlier));
        let (config, finished) = (self.app.config_version(), inputs.finished.without_failures());
        self.put_inputs(TaskInputs { config, is_restored: true, finished, ..inputs });
    }

    /// Lets the instances of the current configuration that have failed for good run again.
    pub(crate) fn forget_failed_instances(&mut self) {
        let config = self.app.config_version();
        for inputs in self.inputs.iter_mut().filter(|inputs| inputs.config == config) {
            inputs.finished = inputs.finished.without_failures();
        }
    }
}

impl State {
    /// Gives an app that was just restarted the image that it had `before`.
    pub(crate) fn keep_image_of(&mut self, before: &AppEntry) {
        if let Some(inputs) = before.inputs_of(before.app.config_version())
            && let Some(entry) = self.apps.get_mut(&before.app.id).map(std::sync::Arc::make_mut)
        {
            entry.put_inputs(TaskInputs {
                config: entry.app.config_version(),
                finished: entry.finished(),
                ..inputs.clone()
            });
        }
    }

    /// Returns the pushed image that a name stands for now in the app or job at `path`.
    pub fn pushed_image(&self, path: &str, name: &str) -> Option<TreeId> {
        if self.store.images.is_empty() {
            return None;
        }
        let name = pushed_name(name);
        // A group could push anything under a name that its policy allows, so only pushes for the whole cluster count there.
        let is_restricted = self.access.policy_in(&GroupId::parse(path).ok()?).images.is_some();
        Some(self.store.image_for(if is_restricted { "/" } else { path }, &name)?.1.tree)
    }

    /// Pretends that the files which a command names are uploaded. Only for a dry run, before which clients upload nothing.
    pub fn assume_uploads(&mut self, command: &Command) {
        let jobs = match command.change() {
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. }) => {
                std::slice::from_ref(job)
            }
            Command::Group(GroupCommand::Deploy(change)) => &change.parts.jobs,
            _ => &[],
        };
        let of_apps = command.put_apps().iter().flat_map(|put| put.app.0.trees());
        for tree in of_apps.chain(jobs.iter().flat_map(|job| job.trees())) {
            self.store.trees.entry(TreeKey { group: GroupId::root(), tree }).or_default();
        }
    }

    /// Returns the image that tasks of a definition of an app have to run.
    pub fn pinned_image_of(&self, app: &App) -> Option<ImagePin> {
        if let Some(inputs) = self.app(&app.id)?.inputs_of(app.config_version())
            && let Some(hashes) = inputs.image.clone()
        {
            return Some(ImagePin { hashes, resolved_at: inputs.since });
        }
        let (name, pin) = app.pinned_images.get_key_value(app.image()?)?;
        // A hash could stand for any image, whatever names the policy allows.
        let is_free = self.policy_of(&app.id).images.is_none();
        is_free
            .then(|| ImagePin { hashes: ImageHashes::of_pin(name, pin), resolved_at: app.config_version() })
    }

    /// Returns the image that a task has to run.
    pub fn pinned_image(&self, task: &Task) -> Option<ImagePin> {
        let name = task.app.image()?;
        match task.id.run() {
            Some(run) => self.runs.get(run)?.images.get(name).cloned(),
            None => self.pinned_image_of(&task.app),
        }
    }

    /// Returns what the tasks of an app may get differently than before, if a rollback has brought its configuration back.
    pub fn unrestored<'s>(&self, entry: &'s AppEntry) -> Vec<Unrestored<'s>> {
        let app = &entry.app;
        let Some(inputs) = entry.inputs_of(app.config_version()).filter(|inputs| inputs.is_restored) else {
            return Vec::new();
        };
        let secrets = app.secrets.values().filter_map(|secret| {
            let changed_at = self.secret_for(app.id.as_str(), &secret.source)?.value_for(app).1;
            (changed_at > inputs.since).then_some(Unrestored::Secret(&secret.source, changed_at))
        });
        let unchecked = app.fetch.iter().enumerate().filter(|(_, artifact)| artifact.sha256.is_none());
        let of_containers = app.pod.iter().flat_map(|pod| pod.all_containers()).flat_map(|container| {
            let unchecked = container.artifacts.iter().enumerate().filter(|(_, it)| it.sha256.is_none());
            unchecked.map(move |(at, _)| Unrestored::ContainerArtifact(&container.name, at))
        });
        secrets.chain(unchecked.map(|(at, _)| Unrestored::Artifact(at))).chain(of_containers).collect()
    }
}
