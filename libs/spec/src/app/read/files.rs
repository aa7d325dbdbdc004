//! Parses `files`.

use super::grammar::*;
use super::json::JsonNode;
use crate::app::model::TaskFiles;
use crate::ids::TreeId;

pub(in crate::app) fn files(node: JsonNode<'_>) -> Option<Vec<TaskFiles>> {
    node.list(entry)
}

fn entry(node: JsonNode<'_>) -> Option<TaskFiles> {
    let entry = node.object()?;
    entry.describes("an entry of files");
    let target = entry.required("target", short_text);
    let read_only = entry.optional("readOnly", JsonNode::flag) == Some(true);
    let (source, tree) = (entry.optional("source", JsonNode::text), entry.optional("tree", tree));
    if source.is_some() {
        return entry.field_error("source", TaskFiles::SOURCE_MESSAGE);
    }
    if entry.get("tree").is_none() {
        return entry.field_error("source", "is missing");
    }
    Some(TaskFiles { target: target?, tree: tree?, read_only })
}

fn tree(node: JsonNode<'_>) -> Option<TreeId> {
    let id = node.clone().text()?.parse().ok();
    id.or_else(|| node.error("must be the id of an upload: 64 hexadecimal digits"))
}
