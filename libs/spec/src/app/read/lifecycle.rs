//! Parses `autoscale` and `restart`.

use super::grammar::count;
use super::json::JsonNode;
use crate::app::model::{AppRestart, Autoscale, DependencyCondition, RestartPolicy};

const POLICIES: &[(&str, RestartPolicy)] =
    &[("NEVER", RestartPolicy::Never), ("ON_FAILURE", RestartPolicy::OnFailure)];

pub(in crate::app) fn autoscale(node: JsonNode<'_>) -> Option<Autoscale> {
    let object = node.object()?;
    let positive = |node: JsonNode<'_>| node.int(1, u32::MAX);
    let (min, max) = (object.required("min", positive), object.required("max", positive));
    let [cpu_percent, mem_percent, requests_per_second] =
        ["cpuPercent", "memPercent", "requestsPerSecond"].map(|name| object.optional(name, positive));
    Some(Autoscale { min: min?, max: max?, cpu_percent, mem_percent, requests_per_second })
}

pub(in crate::app) fn condition(node: JsonNode<'_>) -> Option<DependencyCondition> {
    node.choice(&[("STARTED", DependencyCondition::Started), ("READY", DependencyCondition::Ready)])
}

pub(in crate::app) fn restart(node: JsonNode<'_>) -> Option<AppRestart> {
    // Marathon ignores the text that was left over from a Compose file.
    if node.value().is_string() {
        node.unknown();
        return None;
    }
    let object = node.object()?;
    let policy = object.required("policy", |node| node.choice(POLICIES));
    let attempts = object.optional("attempts", count);
    Some(AppRestart { policy: policy?, attempts })
}
