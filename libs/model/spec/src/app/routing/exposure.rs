//! Decides whether the load balancer may serve Traefik's labels. Who can reach a router also depends on Traefik's entry points,
//! whose addresses and middlewares are in no label, and the load balancer is public.

use std::collections::BTreeSet;

use super::labels::LabelReader;
use crate::app::cluster_network::top_level_group;
use crate::app::model::{App, Volume};

/// The label that overrides the decision: `serve` or `ignore`. Any other value counts as `ignore`.
pub const TRAEFIK_LABEL: &str = "gantry.traefik";
/// What Traefik's manual and its users call the entry points on ports 80 and 443, without `-` and `_`.
const PUBLIC_ENTRY_POINTS: [&str; 7] =
    ["web", "websecure", "websecured", "http", "https", "public", "external"];

/// Whether the app asks for its labels to be served; `None` if it does not say.
pub(super) fn choice(app: &App) -> Option<bool> {
    app.labels.get(TRAEFIK_LABEL).map(|value| value == "serve")
}

/// Whether the router whose keys begin with `prefix` may be meant for some clients only.
pub(super) fn is_private(app: &App, reader: &mut LabelReader<'_>, prefix: &str) -> bool {
    let is_public = |name: &str| {
        PUBLIC_ENTRY_POINTS.contains(&&*name.trim().to_ascii_lowercase().replace(['-', '_'], ""))
    };
    let lists = reader.keys(&format!("{prefix}entrypoints"));
    let lists: Vec<_> =
        lists.iter().filter_map(|key| reader.take(key)).filter(|label| !label.value.is_empty()).collect();
    let has_public = lists.iter().flat_map(|label| label.value.split(',')).any(is_public);
    let options = reader.take(&format!("{prefix}tls.options")).filter(|label| label.value != "default");
    let (label, reason) = match (choice(app), lists.first().filter(|_| !has_public), options) {
        (Some(is_served), ..) => return !is_served,
        (_, Some(label), _) => (*label, "names no public entry point, such as web or websecure"),
        (.., Some(label)) => (label, "may require client certificates"),
        _ => return false,
    };
    reader.warn(label, &format!("{reason}, so its router is not served. If it is meant for everyone, add the label {TRAEFIK_LABEL}=serve"));
    true
}

/// Whether an app runs Traefik. `settings` are its arguments, the names of its variables and the paths that it mounts.
pub fn is_traefik<'a>(id: &str, image: &str, settings: impl Iterator<Item = &'a str>) -> bool {
    const PREFIXES: [&str; 7] = [
        "--entrypoints",
        "--providers.",
        "traefik_entrypoints_",
        "traefik_providers_",
        "/etc/traefik",
        "/traefik.y",
        "/traefik.toml",
    ];
    let is_named = |path: &str| {
        let name = path.rsplit('/').next().and_then(|name| name.split([':', '@']).next());
        name.and_then(|name| name.rsplit(['-', '_']).next()) == Some("traefik")
    };
    let is_setting = |word: &str| {
        PREFIXES
            .iter()
            .any(|prefix| word.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
    };
    is_named(id) || is_named(image) || settings.flat_map(str::split_ascii_whitespace).any(is_setting)
}

/// The apps that a Traefik in the cluster can be the proxy of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraefikReach {
    group: String,
    segments: BTreeSet<String>,
    /// It finds all containers through Docker's socket, and no segment limits it.
    is_unlimited: bool,
}

impl TraefikReach {
    /// Returns `None` unless the app runs Traefik, and keeps the labels of others to itself.
    pub fn of(app: &App) -> Option<Self> {
        let docker = app.container.as_ref().and_then(|container| container.docker.as_ref());
        let mounts =
            || app.container.iter().flat_map(|container| &container.volumes).map(Volume::container_path);
        let targets =
            app.files.iter().map(|it| &it.target).chain(app.shared_volumes.iter().map(|it| &it.target));
        let settings =
            app.cmd.iter().chain(&app.args).chain(app.env.keys()).chain(targets).map(String::as_str);
        let image = docker.map_or("", |docker| &docker.image);
        (choice(app) != Some(true) && is_traefik(app.id.as_str(), image, settings.chain(mounts()))).then(
            || Self {
                group: top_level_group(&app.id).to_owned(),
                segments: app.segments().into_keys().collect(),
                is_unlimited: app.cluster_network().is_none()
                    && mounts().any(|path| path.ends_with("/docker.sock")),
            },
        )
    }

    /// Whether the labels of an app that makes no choice are left to this Traefik.
    pub fn covers(&self, app: &App) -> bool {
        let is_near = self.is_unlimited
            || self.group == top_level_group(&app.id)
            || app.segments().keys().any(|segment| self.segments.contains(segment));
        is_near && choice(app).is_none()
    }
}
