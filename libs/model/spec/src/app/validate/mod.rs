//! The rules of app definitions, with Marathon's messages and paths (marathon.md sections 2.2 to 2.12).
//! Validation changes nothing; all violations of one stage are reported together.

mod backups;
mod checks;
mod container;
mod deprecated;
mod lifecycle;
mod network;
mod placement;
mod pod;
mod resources;
pub(super) mod routes;
mod secrets;
mod shared_volumes;
mod strategies;
mod uri;
mod volume;

pub(crate) use checks::role_check_violations;
pub(super) use deprecated::{deprecated, update};
pub(super) use placement::role_name;
pub(crate) use pod::job_container_violations;
pub(crate) use volume::persistent_volume_violations;

use std::fmt::Display;

use base::ids::canonical_path;

use super::context::AppRoles;
use super::model::{App, Artifact, TaskFiles};
use super::raw::RawApp;
use crate::limits::{DEPENDENCIES_MAX, ID_BYTES_MAX, ID_SEGMENTS_MAX};
use crate::validation::features::Features;
use crate::validation::violation::Violation;

/// The input of the rules.
#[derive(Clone, Copy)]
pub(super) struct ValidationInput<'a> {
    /// A document with all its defaults and without deprecated fields.
    pub(super) app: &'a RawApp,
    /// The features that the cluster has enabled.
    pub(super) features: &'a Features,
    /// The existing app, if there is one.
    pub(super) current: Option<&'a App>,
    /// The roles that the app may have.
    pub(super) roles: &'a AppRoles,
}

impl ValidationInput<'_> {
    /// Reports `Feature x is not enabled…`, with Marathon's stray parenthesis, if the feature is off.
    fn require_feature(&self, name: &str, path: &str, found: &mut Findings) {
        let message = format!("Feature {name} is not enabled. Enable with --enable_features {name})");
        found.require(self.features.has(name), path, message);
    }

    /// Returns what messages call the document.
    fn noun(&self) -> &'static str {
        if self.app.pod.is_some() { "pod" } else { "app" }
    }
}

/// Maximum number of violations that are collected: more are not useful, and a small document must not cause
/// a huge response.
const FINDINGS_MAX: usize = 1000;

/// The violations found so far.
#[derive(Default)]
struct Findings(Vec<Violation>);

impl Findings {
    /// Records a violation at `path` unless `holds`.
    fn require(&mut self, holds: bool, path: impl Into<String>, message: impl Into<String>) {
        if !holds && self.0.len() < FINDINGS_MAX {
            self.0.push(Violation::new(path, message));
        }
    }

    /// Checks a limit that Marathon does not have; returns whether it is respected.
    fn at_most(&mut self, limit: usize, count: usize, path: impl Into<String>, what: &str) -> bool {
        let fits = count <= limit;
        if !fits {
            self.require(false, path, format!("at most {limit} {what} are supported"));
        }
        fits
    }
}

/// Checks all rules for a complete definition.
pub(super) fn complete(subject: ValidationInput<'_>) -> Vec<Violation> {
    if let Some(pod) = &subject.app.pod {
        return pod::complete(subject, pod);
    }
    let mut found = Findings::default();
    identity(subject, &mut found);
    container::container(subject, &mut found);
    volume::volumes(subject, &mut found);
    backups::backups(subject, &mut found);
    shared_volumes::shared_volumes(subject, &mut found);
    lifecycle::lifecycle(subject, &mut found);
    network::networks(subject, &mut found);
    network::ports(subject, &mut found);
    routes::routes(subject, &mut found);
    checks::checks(subject, &mut found);
    secrets::secrets(subject, "/env", &mut found);
    resources::resources(subject, &mut found);
    placement::placement(subject, &mut found);
    strategies::strategies(subject, &mut found);
    found.0
}

const RESERVED: [&str; 3] = ["restart", "tasks", "versions"];
const SEGMENT: &str = concat!(
    r"^((([a-z0-9]|[a-z0-9][a-z0-9\-]*[a-z0-9])\.)*",
    r"([a-z0-9]|[a-z0-9][a-z0-9\-]*[a-z0-9])|(\.|\.\.))$",
);

/// Checks the id, the command, the artifacts and the dependencies (marathon.md sections 2.2 and 2.3).
fn identity(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    let id = app.id.as_deref().unwrap_or_default();
    service_id(id, found);
    found.require(id != "/", "/", "must not be root");
    dependencies("/dependencies", app.dependencies.as_deref().unwrap_or_default(), found);
    command(subject, found);
    let has_image = app.container.as_ref().is_some_and(|container| container.docker.is_some());
    found.0.extend(TaskFiles::violations(app.files.as_deref().unwrap_or_default(), "", has_image));
    for (n, artifact) in app.fetch.iter().flatten().enumerate() {
        let at = format!("/fetch({n})/uri");
        found.require(uri::is_valid(&artifact.uri), at, "URI has invalid syntax.");
        checksum(&format!("/fetch({n})"), artifact, found);
    }
}

/// Checks the id of an app or a pod.
fn service_id(id: &str, found: &mut Findings) {
    path("/id", id, found);
    found.require(id != "/", "/id", "Path must contain at least one path element");
    not_reserved("/id", id, found);
}

fn checksum(at: &str, artifact: &Artifact, found: &mut Findings) {
    let is_digest = |text: &String| text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let message = "must be the SHA-256 of the file: 64 hexadecimal digits";
    found.require(artifact.sha256.as_ref().is_none_or(is_digest), format!("{at}/sha256"), message);
}

/// Checks the absolute id of a group. `at` is its path in the document.
pub(super) fn group_id(at: &str, id: &str) -> Vec<Violation> {
    let mut found = Findings::default();
    path(at, id, &mut found);
    not_reserved(at, id, &mut found);
    found.0
}

/// Checks the absolute dependencies of a group.
pub(super) fn group_dependencies(at: &str, paths: &[String]) -> Vec<Violation> {
    let mut found = Findings::default();
    dependencies(at, paths, &mut found);
    found.0
}

fn not_reserved(at: &str, id: &str, found: &mut Findings) {
    let reserved = id.rsplit('/').next().is_some_and(|last| RESERVED.contains(&last));
    let message = "must not end with any of the following reserved keywords: restart, tasks, versions, ., ..";
    found.require(!reserved, at, message);
}

fn dependencies(at: &str, paths: &[String], found: &mut Findings) {
    if found.at_most(DEPENDENCIES_MAX, paths.len(), at, "dependencies") {
        for (n, dependency) in paths.iter().enumerate() {
            path(format_args!("{at}({n})"), dependency, found);
        }
    }
}

/// Checks an absolute id. `at` is its path in the document, which is only written for a violation.
fn path(at: impl Display, id: &str, found: &mut Findings) {
    if canonical_path(id).is_err() {
        found.require(false, at.to_string(), format!("must fully match regular expression '{SEGMENT}'"));
    }
    if id.len() > ID_BYTES_MAX || id.matches('/').count() > ID_SEGMENTS_MAX {
        let message = format!("must have at most {ID_BYTES_MAX} characters and {ID_SEGMENTS_MAX} segments");
        found.require(false, at.to_string(), message);
    }
}

pub(super) const NO_COMMAND_MESSAGE: &str =
    "AppDefinition must either contain one of 'cmd' or 'args', and/or a 'container'.";

fn command(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    let (cmd, args) = (app.cmd.is_some(), app.args.as_ref().is_some_and(|args| !args.is_empty()));
    let image = app.container.as_ref().is_some_and(|container| container.docker.is_some());
    let is_idle = routes::only_redirects(app) && app.instances == Some(0);
    found.require((cmd != args) || (!cmd && !args && image) || is_idle, "/", NO_COMMAND_MESSAGE);
    // Marathon requires more than one character.
    let long = app.cmd.as_ref().is_none_or(|cmd| cmd.chars().nth(1).is_some());
    found.require(long, "/", "must not be an empty string");
}

/// Formats a number as Marathon prints doubles: `256.0`.
fn format_double(number: f64) -> String {
    format!("{number:?}")
}
