//! `secrets`, which become secrets of the cluster, and `configs`, which become files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use spec::app::{Secret, SecretFile};
use spec::limits::SECRET_BYTES_MAX;

use super::definition::{ContainerMount, Files, Route};
use super::draft::{AppDraft, push_unique};
use super::names::{group_id, of_path};
use super::setting::Setting;
use super::{LocalPath, Surroundings};
use crate::project::Project;

/// Where the value of a secret or a config comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretOrigin {
    /// A local file.
    File(PathBuf),
    /// The project, or one of its variables.
    Text(String),
}

pub(super) fn read(
    project: &Project,
    root: &Setting<'_>,
    surroundings: &Surroundings<'_>,
    draft: &mut AppDraft<'_>,
    secrets: &mut BTreeMap<String, SecretOrigin>,
) {
    for (kind, directory) in [("secrets", "/run/secrets"), ("configs", "/")] {
        for used in draft.service.get(kind).items() {
            let name = used.get("source").text().unwrap_or_default();
            let target = Path::new(directory).join(used.get("target").text().unwrap_or_else(|| name.clone()));
            let target = target.to_string_lossy().into_owned();
            let declared = root.get(kind).get(&name);
            ["driver", "template_driver"]
                .iter()
                .for_each(|key| declared.get(key).refuse("give the value itself"));
            let mut mount_secret = |name: &str| {
                let name = of_path(name);
                let source = format!("{}/{name}", &group_id(&project.name)[1..]);
                draft.app.secrets.insert(name.clone(), Secret { source: source.clone() });
                let mount = ContainerMount {
                    container_path: target.clone(),
                    secret: Some(name),
                    ..Default::default()
                };
                push_unique(&mut draft.app.container.volumes, mount);
                let [uid, gid] = ["uid", "gid"].map(|key| used.get(key).count());
                let file = SecretFile { mode: used.get("mode").text(), uid, gid };
                if file != SecretFile::default() {
                    draft.app.secret_files.insert(target.clone(), file);
                }
                source
            };
            if declared.get("external").flag() {
                mount_secret(&declared.get("name").text().unwrap_or(name));
                continue;
            }
            let Some((origin, bytes)) = origin_of(project, surroundings, &declared) else { continue };
            if kind == "secrets" && bytes > 0 {
                if surroundings.stores_secrets && bytes <= SECRET_BYTES_MAX as u64 {
                    secrets.insert(mount_secret(&name), origin);
                    continue;
                }
                declared.warn(match surroundings.stores_secrets {
                    true => "is uploaded without encryption, since it is too large for a secret, or a directory",
                    false => "is uploaded without encryption, since the cluster has no CA; `clusterctl ca init` creates one",
                });
            }
            for key in ["uid", "gid"] {
                used.get(key).ignore("the container's user can read the file");
            }
            let mut file = Files { target, read_only: true, ..Files::default() };
            match origin {
                SecretOrigin::File(path) => {
                    used.get("mode").ignore("the file keeps its own mode, as under Compose");
                    file.source = Some(path);
                }
                SecretOrigin::Text(text) => {
                    file.mode = used.get("mode").text().unwrap_or_else(|| "0444".to_owned()).into();
                    file.content = text.into();
                }
            }
            push_unique(&mut draft.app.files, file);
        }
    }
}

/// Lets `basicAuth` name a secret of the project. No container gets that.
pub(super) fn read_passwords(
    project: &Project,
    root: &Setting<'_>,
    surroundings: &Surroundings<'_>,
    draft: &mut AppDraft<'_>,
    secrets: &mut BTreeMap<String, SecretOrigin>,
) {
    for route in &mut draft.app.routes {
        let Route::Written(route) = route else { continue };
        let Some(serde_json::Value::String(name)) = route.pointer_mut("/basicAuth/secret") else { continue };
        let declared = root.get("secrets").get(name);
        let in_cluster = |name: &str| format!("{}/{}", &group_id(&project.name)[1..], of_path(name));
        if declared.get("external").flag() {
            *name = in_cluster(declared.get("name").text().as_ref().unwrap_or(name));
        } else if !surroundings.stores_secrets {
            declared.refuse(
                "the passwords of a route need a cluster with a CA; `clusterctl ca init` creates one",
            );
        } else if declared.is_set() {
            *name = in_cluster(name);
            secrets.extend(
                origin_of(project, surroundings, &declared).map(|(origin, _)| (name.clone(), origin)),
            );
        }
    }
}

/// Returns where a value comes from, and its size.
fn origin_of(
    project: &Project,
    surroundings: &Surroundings<'_>,
    declared: &Setting<'_>,
) -> Option<(SecretOrigin, u64)> {
    if let Some(path) = declared.get("file").text().map(PathBuf::from) {
        let bytes = match (surroundings.local_path)(&path) {
            LocalPath::File(bytes) => bytes,
            LocalPath::Directory | LocalPath::EmptyDirectory => u64::MAX,
            LocalPath::Absent | LocalPath::Special => {
                declared.get("file").reject(format!("names {}, but there is no such file", path.display()));
                return None;
            }
        };
        return Some((SecretOrigin::File(path), bytes));
    }
    let text = match declared.get("environment").text() {
        None => declared.get("content").text().unwrap_or_default(),
        Some(variable) => project.environment.get(&variable).cloned().or_else(|| {
            declared.get("environment").reject(format!("names {variable}, which is not set"));
            None
        })?,
    };
    let bytes = text.len() as u64;
    Some((SecretOrigin::Text(text), bytes))
}
