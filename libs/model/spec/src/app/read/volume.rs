//! Parses volumes (marathon.md section 2.7). A volume is a union: its kinds are tried in order. If none fits,
//! the errors are those of the last one, a host volume, and of the kinds whose own field is there.

use serde_json::{Map, Value};

use super::grammar::*;
use super::json::JsonNode;
use crate::app::model::*;
use crate::limits::VOLUME_OPTIONS_DEPTH_MAX;

type ReadVolume = fn(JsonNode<'_>) -> Option<Volume>;

/// Each kind with the field that only it has, in the order in which Marathon tries them.
const KINDS: &[(&str, ReadVolume)] =
    &[("persistent", persistent), ("external", external), ("secret", secret)];
const MODES: &[(&str, VolumeMode)] = &[("RO", VolumeMode::Ro), ("RW", VolumeMode::Rw)];
const DISK_TYPES: &[(&str, PersistentVolumeType)] = &[
    ("root", PersistentVolumeType::Root),
    ("path", PersistentVolumeType::Path),
    ("mount", PersistentVolumeType::Mount),
];

pub(super) fn volume(node: JsonNode<'_>) -> Option<Volume> {
    for (_, read) in KINDS.iter().filter(|(field, _)| node.value().get(*field).is_some_and(|v| !v.is_null()))
    {
        let trial = node.separate_errors();
        let volume = read(node.with_errors(&trial));
        if trial.is_empty() {
            node.push_unknown(trial);
            return volume;
        }
        trial.into_list().into_iter().for_each(|fault| node.push_error(fault));
    }
    host(node)
}

fn mode(node: JsonNode<'_>) -> Option<VolumeMode> {
    node.choice(MODES)
}

fn host(node: JsonNode<'_>) -> Option<Volume> {
    let volume = node.object()?;
    // The parser of that kind has already found what is wrong with a volume that has one of these.
    volume.ignore(&["persistent", "external", "secret"]);
    let container_path = volume.required("containerPath", non_empty);
    let host_path = volume.required("hostPath", non_empty);
    let mode = volume.required("mode", mode);
    Some(Volume::Host { container_path: container_path?, host_path: host_path?, mode: mode? })
}

fn secret(node: JsonNode<'_>) -> Option<Volume> {
    let volume = node.object()?;
    let container_path = volume.required("containerPath", non_empty);
    let secret = volume.required("secret", non_empty);
    Some(Volume::Secret { container_path: container_path?, secret: secret? })
}

fn persistent(node: JsonNode<'_>) -> Option<Volume> {
    let volume = node.object()?;
    let container_path = volume.required("containerPath", non_empty);
    let mode = volume.required("mode", mode);
    let persistent = volume.required("persistent", persistent_info);
    Some(Volume::Persistent { container_path: container_path?, mode: mode?, persistent: persistent? })
}

/// Parses a persistent volume. The type is root, or mount when there is a profile (marathon.md section 2.7).
pub(super) fn persistent_info(node: JsonNode<'_>) -> Option<PersistentVolume> {
    let info = node.object()?;
    let size = info.required("size", JsonNode::long);
    let max_size = info.optional("maxSize", JsonNode::long);
    let profile_name = info.optional("profileName", non_empty);
    let constraints = info.optional("constraints", |node| node.set(texts)).unwrap_or_default();
    let default =
        if profile_name.is_some() { PersistentVolumeType::Mount } else { PersistentVolumeType::Root };
    let kind = Some(info.optional("type", |node| node.choice(DISK_TYPES)).unwrap_or(default));
    Some(PersistentVolume { kind, size: size?, max_size, profile_name, constraints })
}

fn external(node: JsonNode<'_>) -> Option<Volume> {
    let volume = node.object()?;
    let container_path = volume.required("containerPath", non_empty);
    let mode = volume.required("mode", mode);
    let external = volume.required("external", external_info);
    Some(Volume::External { container_path: container_path?, mode: mode?, external: external? })
}

fn external_info(node: JsonNode<'_>) -> Option<ExternalVolume> {
    let info = node.object()?;
    let size = info.optional("size", count);
    let name = info.optional("name", JsonNode::text);
    let provider = info.optional("provider", JsonNode::text);
    let shared = info.optional("shared", JsonNode::flag);
    let options = match provider.as_deref() {
        Some("csi") => info.required("options", csi_options)?,
        _ => info.optional("options", text_options).unwrap_or_default(),
    };
    Some(ExternalVolume { size, name, provider, options, shared })
}

fn text_options(node: JsonNode<'_>) -> Option<Map<String, Value>> {
    let options = labels(node)?;
    Some(options.into_iter().map(|(key, value)| (key, Value::String(value))).collect())
}

/// Parses CSI options. They are nested; their shape is checked, and they are kept unchanged except for nulls.
fn csi_options(node: JsonNode<'_>) -> Option<Map<String, Value>> {
    if depth(node.value()) > VOLUME_OPTIONS_DEPTH_MAX {
        return node.error(&format!("may be nested {VOLUME_OPTIONS_DEPTH_MAX} levels deep"));
    }
    let given = node.value().as_object().cloned().unwrap_or_default();
    let options = node.object()?;
    options.ignore_others();
    let plugin = options.required("pluginName", non_empty);
    let capability = options.required("capability", csi_capability);
    for name in ["nodeStageSecret", "nodePublishSecret", "volumeContext"] {
        options.optional(name, labels);
    }
    plugin.and(capability)?;
    Some(without_nulls(given))
}

/// Returns the number of nested arrays and objects. The JSON parser has bounded it, but responses contain
/// these options at a deeper level than the request did.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn without_nulls(fields: Map<String, Value>) -> Map<String, Value> {
    let given = fields.into_iter().filter(|(_, value)| !value.is_null());
    let clean = given.map(|(name, value)| match value {
        Value::Object(fields) => (name, Value::Object(without_nulls(fields))),
        other => (name, other),
    });
    clean.collect()
}

fn csi_capability(node: JsonNode<'_>) -> Option<()> {
    let capability = node.object()?;
    capability.ignore_others();
    let access_mode = capability.required("accessMode", non_empty);
    let access_type = capability.required("accessType", |node| node.choice(&[("block", ()), ("mount", ())]));
    capability.optional("fsType", JsonNode::text);
    capability.optional("mountFlags", texts);
    access_mode?;
    access_type
}
