//! Parses `autoscale`, `restart`, `hooks`, `schedule`, `mirror` and `failover`.

use super::grammar::{count, texts};
use super::json::JsonNode;
use crate::app::model::{
    AppRestart, AppSchedule, Autoscale, DependencyCondition, FailoverPolicy, Hook, Hooks, MirrorPolicy,
    RestartPolicy, UnreachableStrategy,
};
use crate::limits::{MIRROR_PAUSE_MILLIS_MAX, MIRROR_SECONDS_MAX, STOP_AFTER_SECONDS_MAX};
use crate::primitives::cron::{Cron, time_zone};

const POLICIES: &[(&str, RestartPolicy)] =
    &[("NEVER", RestartPolicy::Never), ("ON_FAILURE", RestartPolicy::OnFailure)];

pub(in crate::app) fn autoscale(node: JsonNode<'_>) -> Option<Autoscale> {
    let object = node.object()?;
    let positive = |node: JsonNode<'_>| node.int_within(1, i32::MAX.unsigned_abs());
    let (min, max) = (object.required("min", positive), object.required("max", positive));
    let [cpu_percent, mem_percent, requests_per_second] =
        ["cpuPercent", "memPercent", "requestsPerSecond"].map(|name| object.optional(name, positive));
    Some(Autoscale { min: min?, max: max?, cpu_percent, mem_percent, requests_per_second })
}

pub(in crate::app) fn mirror(node: JsonNode<'_>) -> Option<MirrorPolicy> {
    let object = node.object()?;
    let every = object.optional("everySeconds", |node| node.int_within(1, MIRROR_SECONDS_MAX));
    let pause = object.optional("maxPauseMillis", |node| node.int_within(1, MIRROR_PAUSE_MILLIS_MAX));
    let usual = MirrorPolicy::default();
    Some(MirrorPolicy {
        every_seconds: every.unwrap_or(usual.every_seconds),
        max_pause_millis: pause.unwrap_or(usual.max_pause_millis),
    })
}

pub(in crate::app) fn failover(node: JsonNode<'_>) -> Option<FailoverPolicy> {
    let object = node.object()?;
    let shortest = UnreachableStrategy::STOP_AFTER_SECONDS_MIN;
    let lease = object.optional("leaseSeconds", |node| node.int_within(shortest, STOP_AFTER_SECONDS_MAX));
    let age = object.optional("maxAgeSeconds", count);
    let usual = FailoverPolicy::default();
    Some(FailoverPolicy {
        lease_seconds: lease.unwrap_or(usual.lease_seconds),
        max_age_seconds: age.unwrap_or(usual.max_age_seconds),
    })
}

pub(in crate::app) fn schedule(node: JsonNode<'_>) -> Option<Box<AppSchedule>> {
    // Marathon ignores the text that was left over from a job of Chronos.
    if !node.value().is_object() {
        node.unknown();
        return None;
    }
    let object = node.object()?;
    let cron = object.required("cron", |node| match node.value().as_str().map(str::parse::<Cron>) {
        Some(parsed) => parsed.map_or_else(|error| node.error(&error.to_string()), Some),
        None => node.error("error.expected.jsstring"),
    });
    let timezone = object.optional("timezone", |node| {
        let zone = node.clone().text()?;
        time_zone(&zone).map(|_| zone).or_else(|| node.error("must be a time zone, such as Europe/Berlin"))
    });
    Some(Box::new(AppSchedule { cron: cron?, timezone: timezone.unwrap_or_else(|| "UTC".to_owned()) }))
}

pub(in crate::app) fn hooks(node: JsonNode<'_>) -> Option<Box<Hooks>> {
    let object = node.object()?;
    let [post_start, pre_stop] = ["postStart", "preStop"]
        .map(|name| object.optional(name, |node| node.list(hook)).unwrap_or_default());
    Some(Box::new(Hooks { post_start, pre_stop }))
}

fn hook(node: JsonNode<'_>) -> Option<Hook> {
    let object = node.object()?;
    let args = object.required("args", |node| {
        let args = texts(node.clone())?;
        if args.is_empty() { node.error("must name a program") } else { Some(args) }
    });
    let [user, working_dir] = ["user", "workingDir"].map(|name| object.optional(name, JsonNode::text));
    let env = object.optional("env", |node| node.map(JsonNode::text)).unwrap_or_default();
    Some(Hook { args: args?, user, working_dir, env })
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
