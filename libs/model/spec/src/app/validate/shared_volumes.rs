//! Rules about `sharedVolumes`.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use base::ids::GroupId;

use super::{Findings, ValidationInput};
use crate::app::model::{SharedVolume, Volume};
use crate::limits::VOLUMES_MAX;

const AT: &str = "/sharedVolumes";

pub(super) fn shared_volumes(subject: ValidationInput<'_>, found: &mut Findings) {
    let (app, container) = (subject.app, subject.app.container.as_ref());
    let volumes = app.shared_volumes.as_deref().unwrap_or_default();
    if volumes.is_empty() || !found.at_most(VOLUMES_MAX, volumes.len(), AT, "shared volumes") {
        return;
    }
    found.require(container.is_some_and(|it| it.docker.is_some()), AT, "need an image");
    found.require(
        app.per_agent != Some(true),
        AT,
        "cannot be combined with perAgent: a volume is on one machine",
    );
    found.require(!app.has_persistent_volumes(), AT, "cannot be combined with persistent volumes");
    let mounted = container.into_iter().flat_map(|it| &it.volumes).map(Volume::container_path);
    let files = app.files.iter().flatten().map(|files| files.target.as_str());
    let mut targets: BTreeSet<&Path> = mounted.chain(files).map(Path::new).collect();
    for (n, SharedVolume { name, target, sub_path, .. }) in volumes.iter().enumerate() {
        let at = |field| format!("{AT}({n})/{field}");
        let message = format!(
            "must be at most {} letters, digits, _, . and -, and begin with a letter or a digit",
            SharedVolume::NAME_BYTES_MAX
        );
        let is_group =
            |path: &str| GroupId::parse(path).is_ok_and(|group| group.as_str() == path && !group.is_root());
        let own_name =
            name.rsplit_once('/').filter(|(group, _)| is_group(group)).map_or(&**name, |(_, own)| own);
        found.require(SharedVolume::is_name(own_name), at("name"), message);
        let message = "must be an absolute path below /, without .. or a colon";
        found.require(target.strip_prefix('/').is_some_and(is_plain), at("target"), message);
        found.require(targets.insert(Path::new(target)), at("target"), "is also the path of another mount");
        let is_divisible = app.indexed == Some(true) && sub_path.is_none() && volumes[n].tree.is_none();
        let message = "needs indexed, and cannot be combined with subPath or source";
        found.require(!volumes[n].per_instance || is_divisible, at("perInstance"), message);
        let message = "must be a relative path without .. or a colon";
        found.require(sub_path.as_deref().is_none_or(is_plain), at("subPath"), message);
    }
}

/// Whether a path consists of names, and Docker can mount it.
fn is_plain(path: &str) -> bool {
    !path.is_empty()
        && !path.contains([':', '\0'])
        && Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}
