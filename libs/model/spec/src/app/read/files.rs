//! Parses `files`, `secretFiles`, `sharedVolumes` and `pinnedImages`.

use base::ids::TreeId;

use super::grammar::*;
use super::json::JsonNode;
use crate::app::model::{SecretFile, SharedVolume, TaskFiles};

pub(in crate::app) fn files(node: JsonNode<'_>) -> Option<Vec<TaskFiles>> {
    node.list(entry)
}

fn entry(node: JsonNode<'_>) -> Option<TaskFiles> {
    let entry = node.object()?;
    entry.describes("an entry of files");
    let target = entry.required("target", short_text);
    let read_only = entry.optional("readOnly", JsonNode::flag) == Some(true);
    let (source, tree) = (entry.optional("source", JsonNode::text), entry.optional("tree", tree));
    let for_client = ["content", "mode"].map(|name| entry.optional(name, JsonNode::text).map(|_| name));
    if source.is_some() {
        return entry.field_error("source", TaskFiles::SOURCE_MESSAGE);
    }
    if let Some(name) = for_client.into_iter().flatten().next() {
        return entry.field_error(name, "becomes an upload: send the definition with clusterctl");
    }
    if entry.get("tree").is_none() {
        return entry.field_error("source", "is missing");
    }
    Some(TaskFiles { target: target?, tree: tree?, read_only })
}

pub(in crate::app) fn shared_volume(node: JsonNode<'_>) -> Option<SharedVolume> {
    let entry = node.object()?;
    entry.describes("an entry of sharedVolumes");
    let flag = |name| entry.optional(name, JsonNode::flag) == Some(true);
    let (name, target) = (entry.required("name", short_text), entry.required("target", short_text));
    let (read_only, no_copy) = (flag("readOnly"), flag("noCopy"));
    let (sub_path, tree) = (entry.optional("subPath", short_text), entry.optional("tree", tree));
    if entry.optional("source", JsonNode::text).is_some() {
        return entry.field_error("source", TaskFiles::SOURCE_MESSAGE);
    }
    let per_instance = flag("perInstance");
    Some(SharedVolume { name: name?, per_instance, target: target?, read_only, sub_path, no_copy, tree })
}

pub(in crate::app) fn secret_file(node: JsonNode<'_>) -> Option<SecretFile> {
    let entry = node.object()?;
    let mode = entry.optional("mode", short_text);
    let [uid, gid] = ["uid", "gid"].map(|name| entry.optional(name, count));
    let file = SecretFile { mode, uid, gid };
    if file.permissions().is_none() {
        return entry.field_error("mode", "must be permissions in octal, such as \"0440\"");
    }
    Some(file)
}

pub(in crate::app) fn owner(node: JsonNode<'_>) -> Option<String> {
    let text = node.clone().text()?;
    let is_valid =
        text.split_once(':').is_some_and(|(uid, gid)| [uid, gid].iter().all(|id| id.parse::<u32>().is_ok()));
    if is_valid { Some(text) } else { node.error("must be two numbers, such as 999:999") }
}

fn tree(node: JsonNode<'_>) -> Option<TreeId> {
    let id = node.clone().text()?.parse().ok();
    id.or_else(|| node.error("must be the id of an upload: 64 hexadecimal digits"))
}

pub(in crate::app) fn image_pin(node: JsonNode<'_>) -> Option<String> {
    let pin = node.clone().text()?;
    match pin.strip_prefix('@').unwrap_or(&pin).strip_prefix("sha256:") {
        Some(digits) if digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            Some(pin)
        }
        _ => node.error("must be sha256: or @sha256: and 64 hexadecimal digits"),
    }
}
