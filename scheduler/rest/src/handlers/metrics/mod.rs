//! `GET /metrics`: Marathon's metrics under their names, and Gantry's own under `gantry_`. The format is
//! Prometheus text, or Marathon's JSON if `Accept` is `application/json` (its Python client, the Datadog
//! check).
//!
//! `MetricCounters` counts requests and applied events since this master started. `StateCounts` counts apps,
//! groups, queued instances and failing jobs when they are requested; it reads the apps but not their tasks, which the
//! state counts itself. The other values are read from the state.
//!
//! Only the leader shows metrics of single apps (`apps`), agents (`agents`), groups (`shares`) and routes (`ingress`): the other
//! masters would repeat them, and they do not know what agents measure. What a metric means is in `json/metric_help.rs`.

mod agents;
mod apps;
mod ingress;
mod mirrors;
mod shares;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use axum::http::{StatusCode, header};
use axum::response::Response;
use diagnosis::measured::master_status::{self, MasterRole, MasterStatus};
use diagnosis::problems::{job_failure, unresolved_skips};
use master::context::keys::MasterTls;
use spec::primitives::resources::Resources;
use spec::wire::ResourceUsage;
use state::feasibility::Reason;
use state::{Condition, ConditionCounts, Presence, State, TreeHealth};
use system::clock::now;
use views::lookup;

use self::agents::AgentMetrics;
use self::apps::AppMetrics;
use self::ingress::IngressMetrics;
use self::shares::ShareMetrics;
use crate::context::ApiContext;
use crate::context::counters::{HTTP_METHODS, MESOS_STATES, MetricCounters};
use crate::handlers::masters;
use crate::json::metrics::Samples;
use crate::limits::METRICS_APPS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::response;

/// `GET /metrics`, `/metrics/prometheus`, and `/v1/metrics` of Metronome, which has only JSON. Only clients that see the whole
/// cluster get them.
pub(crate) async fn show(api: &ApiContext, request: &ApiRequest) -> Response {
    // If the masters are not known in time, their metrics are left out.
    let masters = masters::statuses(api).await.unwrap_or_default();
    // Counting reads all apps and agents, which takes too long for a runtime thread if there are very many.
    let (state, master) = (api.cluster.state(), api.cluster.unrestricted());
    let (usage, conditions) = (master.usage(), master.agent_conditions().borrow().clone());
    let (observed, queue) = (master.observed_conditions(), master.queue.load_full());
    let ingresses = master.ingresses.load_full();
    let is_leading = api.leader_watch.current_leadership().leading;
    let counting = system::tasks::spawn_blocking(move || {
        let details = is_leading.then(|| {
            let apps = AppMetrics::of(&state, &usage, &observed, now());
            let agents = AgentMetrics::of(&state, &usage, &conditions);
            (
                apps,
                agents,
                ShareMetrics::of(&state, &queue, now()),
                IngressMetrics::of(&state, ingresses, now()),
            )
        });
        (StateCounts::of(&state), state, details)
    });
    let Ok((counts, state, details)) = counting.await else {
        return response::plain(StatusCode::SERVICE_UNAVAILABLE, "this master is shutting down");
    };
    let mut samples = collect(api, &state, &counts, &masters);
    if let Some((apps, agents, shares, ingresses)) = details {
        apps.add_to(&mut samples);
        apps.add_autoscaling(&mut samples, &master.loads.findings.load());
        agents.add_to(&mut samples);
        shares.add_to(&mut samples, &state);
        mirrors::add_to(&mut samples, &state, now());
        let claims = || state.volumes.values();
        samples.gauge("gantry_volumes_held", claims().filter(|claim| claim.is_held()).count() as f64);
        let failed = claims().filter(|claim| claim.recent_failure(now()).is_some());
        samples.gauge("gantry_volumes_with_failed_transfer", failed.count() as f64);
        for (path, bytes) in
            [("direct", &master.transfers.direct_bytes), ("relayed", &*master.transfers.relayed_bytes)]
        {
            let bytes = bytes.load(std::sync::atomic::Ordering::Relaxed);
            samples.counter_with("gantry_transfer_bytes_total", &[("path", path)], bytes as f64);
        }
        let backups = views::json::backups::backup_status(&state);
        let summary = views::json::backups::backup_summary(&backups).unwrap_or_default();
        samples.gauge(
            "gantry_backup_age_seconds",
            summary.succeeded_at.map_or(0.0, |at| now().millis_since(at) as f64 / 1000.0),
        );
        samples.gauge(
            "gantry_backups_failed",
            backups.subjects.iter().filter(|subject| subject.failure.is_some()).count() as f64,
        );
        samples.gauge("gantry_backups_missing", summary.unprotected as f64);
        let set_aside = api.cluster.set_aside();
        let waiting =
            set_aside.iter().filter(|copy| copy.expires_at.is_none() && copy.stored.label.ended.is_none());
        samples.gauge("gantry_volume_copies_waiting", waiting.count() as f64);
        let contents = set_aside.iter().filter_map(|copy| copy.stored.content);
        samples.gauge("gantry_volume_copies_bytes", contents.map(|content| content.bytes as f64).sum());
        let traffic_left_out = ingresses.add_to(&mut samples, &state);
        for (kind, count) in [
            ("app", apps.left_out()),
            ("agent", agents.left_out()),
            ("group", shares.left_out()),
            ("traffic", traffic_left_out),
        ] {
            samples.gauge_with("gantry_metrics_left_out", &[("kind", kind)], count as f64);
        }
    }
    let accepts_json = request.headers.get(header::ACCEPT).is_some_and(|kind| kind == "application/json");
    let is_metronome = request.path.contains("/v1/metrics");
    if is_metronome || accepts_json && !request.path.contains("prometheus") {
        return response::ok(&samples.json());
    }
    let dns = master.dns_metrics.get().map(|dns| dns.prometheus()).unwrap_or_default();
    let response = response::plain(StatusCode::OK, samples.prometheus() + &dns);
    response::with_header(response, header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
}

fn collect(api: &ApiContext, state: &State, counts: &StateCounts, masters: &[MasterStatus]) -> Samples {
    let mut samples = Samples::default();
    let (master, leadership) = (api.cluster.unrestricted(), api.leader_watch.current_leadership());
    samples.gauge("marathon.uptime.gauge.seconds", api.started.elapsed().as_secs_f64());
    let seconds_leading = api.counters.time_leading(Instant::now()).as_secs_f64();
    samples.gauge("marathon.leadership.duration.gauge.seconds", seconds_leading);
    samples.gauge("marathon.instances.launch-overdue.gauge", overdue_instances(api, state) as f64);
    samples.gauge("gantry_leading", f64::from(u8::from(leadership.leading)));
    samples.gauge("gantry_raft_term", leadership.term as f64);
    samples.gauge("gantry_raft_applied_index", state.index as f64);
    add_masters(&mut samples, masters);
    add_apps(&mut samples, state, counts);
    add_tasks(&mut samples, &state.condition_counts);
    let measured =
        master.usage().values().map(|usage| usage.machine).fold(ResourceUsage::default(), sum_measured);
    add_agents(&mut samples, state, measured);
    samples.gauge("gantry_agent_sessions", master.agent_sessions.load(Relaxed) as f64);
    samples.gauge("gantry_agents_held_back", master.agents_held_back.load(Relaxed) as f64);
    let is_cut_off = master.observed_conditions().is_leader_cut_off(state);
    samples.gauge("gantry_leader_cut_off", f64::from(u8::from(is_cut_off)));
    add_certificates(&mut samples, state, &master.tls, leadership.leading);
    add_store(&mut samples, state);
    add_network(&mut samples, state);
    add_log_counters(&mut samples, &api.counters);
    add_requests(&mut samples, &api.counters);
    samples
}

/// Adds the masters. Only the leader knows whether the others are reachable and how far behind they are, and
/// it omits those that it has not heard from.
fn add_masters(samples: &mut Samples, masters: &[MasterStatus]) {
    for role in [MasterRole::Voter, MasterRole::Learner, MasterRole::Outside] {
        let count = masters.iter().filter(|master| master.role == role).count();
        samples.gauge_with("gantry_masters", &[("role", role.name())], count as f64);
    }
    // One that is being removed, or has not joined yet, is no reason to call a person.
    for master in masters.iter().filter(|master| master.role != MasterRole::Outside) {
        if let Some(reachable) = master.reachable {
            add_of_master(samples, "gantry_master_reachable", master, f64::from(u8::from(reachable)));
        }
    }
    for master in masters.iter().filter(|master| master.reachable.is_some()) {
        add_of_master(
            samples,
            "gantry_master_cannot_proxy",
            master,
            f64::from(u8::from(master.cannot_proxy)),
        );
    }
    let disks = || masters.iter().filter_map(|master| Some((master, master.disk?)));
    for (master, disk) in disks() {
        add_of_master(samples, "gantry_master_disk_free_bytes", master, disk.free_bytes as f64);
    }
    for (master, disk) in disks() {
        let is_short = master_status::shortage(&disk).is_some();
        add_of_master(samples, "gantry_master_disk_nearly_full", master, f64::from(u8::from(is_short)));
    }
    for master in masters {
        let is_slow = master.commit_time.is_some_and(master_status::is_slow);
        add_of_master(samples, "gantry_master_disk_slow", master, f64::from(u8::from(is_slow)));
    }
    for master in masters {
        if let Some(behind) = master.behind {
            add_of_master(samples, "gantry_raft_entries_behind", master, behind as f64);
        }
    }
    // Seconds divided by commits is the latency of this master's disk; every change waits for that of the
    // leader.
    if let Some(log) = masters.iter().find_map(|master| master.log_stats) {
        samples.counter("gantry_log_commits_total", log.commits);
        samples.seconds("gantry_log_commit_seconds_total", log.commit_time);
        samples.counter("gantry_snapshots_total", log.snapshots);
        samples.gauge("gantry_snapshot_hold_seconds_max", log.longest_snapshot_step.as_secs_f64());
        for (snapshot, longest) in [("none", log.longest), ("writing", log.longest_during_snapshot)] {
            let name = "gantry_log_turn_seconds_max";
            samples.gauge_with(name, &[("snapshot", snapshot)], longest.as_secs_f64());
        }
    }
}

/// Adds a gauge of one master. Its name says which machine it is; the id tells a master from the one that it replaces.
fn add_of_master(samples: &mut Samples, metric: &str, master: &MasterStatus, value: f64) {
    let (id, name) = (master.id.to_string(), master.name());
    samples.gauge_with(metric, &[("master", &*id), ("name", &*name)], value);
}

fn add_apps(samples: &mut Samples, state: &State, counts: &StateCounts) {
    samples.gauge("marathon.apps.active.gauge", f64::from(counts.apps));
    samples.gauge("marathon.pods.active.gauge", f64::from(counts.pods));
    samples.gauge("marathon.groups.active.gauge", counts.groups as f64);
    samples.gauge("marathon.deployments.active.gauge", state.deployments.len() as f64);
    samples.gauge("gantry_queue_apps", f64::from(counts.queued_apps));
    samples.gauge("gantry_queue_instances", counts.queued as f64);
    samples.gauge("gantry_scheduled_jobs_failing", counts.failing_jobs as f64);
    samples.gauge("gantry_run_records", state.history.count() as f64);
    let skipping = state.jobs.iter().filter_map(|(id, entry)| Some((id, unresolved_skips(state, entry)?)));
    for (id, skipped) in skipping.take(METRICS_APPS_MAX) {
        // Prometheus uses the label `job` itself.
        let run = skipped.blocked_by.as_ref().map(ToString::to_string).unwrap_or_default();
        let labels = [("job_id", id.as_str()), ("run", &*run)];
        samples.gauge_with("gantry_job_skipped_starts", &labels, skipped.in_a_row as f64);
    }
}

fn add_network(samples: &mut Samples, state: &State) {
    let network = state.network.as_deref();
    samples.gauge("gantry_network_machines", network.map_or(0, |it| it.members.len()) as f64);
    samples.gauge("gantry_network_addresses", network.map_or(0, |it| it.addresses.len()) as f64);
}

fn add_store(samples: &mut Samples, state: &State) {
    let (trees, unprotected) = (&state.store.trees, state.unprotected_trees());
    samples.gauge("gantry_store_bytes", trees.values().map(|record| record.bytes).sum::<u64>() as f64);
    let failing = state.alerting.channels.values().filter(|channel| channel.failure.is_some());
    samples.gauge("gantry_failing_channels", failing.count() as f64);
    let logins =
        state.access.secrets.keys().filter_map(|name| spec::task::registry::registry_of_secret(name));
    samples.gauge("gantry_registry_logins", logins.count() as f64);
    samples.gauge("gantry_expiring_groups", state.expiries.len() as f64);
    samples.gauge("gantry_store_trees", trees.len() as f64);
    let saved = trees.values().filter(|record| record.saved.is_some());
    samples.gauge("gantry_store_results_bytes", saved.map(|record| record.bytes).sum::<u64>() as f64);
    for (name, health) in [("degraded", TreeHealth::Degraded), ("unavailable", TreeHealth::Unavailable)] {
        let count: usize =
            unprotected.iter().filter(|((_, it), _)| *it == health).map(|(_, count)| count).sum();
        samples.gauge_with("gantry_store_unprotected_trees", &[("health", name)], count as f64);
    }
}

fn add_tasks(samples: &mut Samples, conditions: &ConditionCounts) {
    let tasks = |condition| conditions.count(condition) as f64;
    let staged = tasks(Condition::Provisioned) + tasks(Condition::Staging);
    samples.gauge("marathon.instances.running.gauge", tasks(Condition::Running));
    samples.gauge("marathon.instances.staged.gauge", staged);
    samples.gauge("marathon.instances.inflight-kills.gauge", tasks(Condition::Killing));
    for condition in Condition::ALL {
        let label = ("condition", condition.name());
        samples.gauge_with("gantry_tasks", &[label], tasks(condition));
    }
}

fn add_agents(samples: &mut Samples, state: &State, measured: ResourceUsage) {
    let (mut not_lost, mut capacity, mut reserved) = (0_u32, Resources::default(), Resources::default());
    for agent in state.agents.values() {
        reserved = reserved.plus(&agent.reserved);
        if agent.presence == Presence::NotLost {
            not_lost += 1;
            capacity = capacity.plus(&agent.info.capacity);
        }
    }
    let lost = state.agents.len() as f64 - f64::from(not_lost);
    samples.gauge_with("gantry_agents", &[("presence", "connected")], f64::from(not_lost));
    samples.gauge_with("gantry_agents", &[("presence", "lost")], lost);
    let cores = |milli: u64| milli as f64 / 1000.0;
    samples.gauge_with("gantry_cpus", &[("kind", "capacity")], cores(capacity.cpus_milli));
    samples.gauge_with("gantry_cpus", &[("kind", "reserved")], cores(reserved.cpus_milli));
    samples.gauge_with("gantry_cpus", &[("kind", "used")], cores(measured.cpus_milli));
    let bytes = |mib: u64| mib as f64 * 1024.0 * 1024.0;
    samples.gauge_with("gantry_memory_bytes", &[("kind", "capacity")], bytes(capacity.mem_mib));
    samples.gauge_with("gantry_memory_bytes", &[("kind", "reserved")], bytes(reserved.mem_mib));
    samples.gauge_with("gantry_memory_bytes", &[("kind", "used")], measured.mem_bytes as f64);
}

/// Adds for how many days the certificate of this master is still valid, and the smallest number of days for the agents. Agents
/// renew their certificates with the leader, so other masters may know only older ones. A lost agent cannot renew its
/// certificate, so it does not count.
fn add_certificates(samples: &mut Samples, state: &State, tls: &MasterTls, is_leading: bool) {
    let now = now();
    let not_lost = state.agents.values().filter(|agent| is_leading && agent.presence == Presence::NotLost);
    let days_left = tls.days_left(now);
    let agents = not_lost.filter_map(|agent| days_left.get(&agent.info.key?).copied()).min();
    for (role, days) in [("master", tls.own_days_left(now)), ("agent", agents)] {
        if let Some(days) = days {
            samples.gauge_with("gantry_certificate_days_left", &[("role", role)], days as f64);
        }
    }
}

fn add_log_counters(samples: &mut Samples, counters: &MetricCounters) {
    let read = |counter: &AtomicU64| counter.load(Relaxed);
    samples.counter("marathon.deployments.counter", read(&counters.deployments));
    samples.counter("marathon.deployments.dismissed.counter", read(&counters.deployments_dismissed));
    samples.counter("marathon.tasks.launched.counter", read(&counters.tasks_launched));
    let reasons = Reason::ALL.into_iter().map(Reason::name).chain(["Unwanted"]);
    for (reason, counter) in reasons.zip(&counters.placements_dropped) {
        let name = "gantry_placements_dropped_total";
        samples.counter_with(name, &[("reason", reason)], read(counter) as f64);
    }
    for (state, counter) in MESOS_STATES.iter().zip(&counters.task_updates) {
        let name = state.to_ascii_lowercase().replace('_', "-");
        samples.counter(&format!("marathon.mesos.task-updates.{name}.counter"), read(counter));
    }
}

fn add_requests(samples: &mut Samples, counters: &MetricCounters) {
    let read = |counter: &AtomicU64| counter.load(Relaxed) as f64;
    // The request for the metrics is one of them.
    samples.gauge("marathon.http.requests.active.gauge", read(&counters.requests_active));
    for (method, counter) in HTTP_METHODS.into_iter().zip(&counters.requests) {
        samples.counter_with("gantry_http_requests_total", &[("method", method)], read(counter));
    }
    for (method, millis) in HTTP_METHODS.into_iter().zip(&counters.request_millis) {
        let name = "gantry_http_request_seconds_total";
        samples.counter_with(name, &[("method", method)], read(millis) / 1000.0);
    }
    for (class, counter) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(&counters.responses) {
        samples.counter_with("gantry_http_responses_total", &[("status", class)], read(counter));
    }
}

/// Returns the instances of apps that have waited for longer than a launch may take.
fn overdue_instances(api: &ApiContext, state: &State) -> usize {
    let (reports, now) = (api.cluster.queue_reports(), now());
    let limit = api.cluster.options().control.launch_timeout_millis;
    let late = reports.iter().filter(|(_, report)| now.millis_since(report.since) > limit);
    late.map(|(id, _)| state.queue_count(id)).sum()
}

fn sum_measured(left: ResourceUsage, right: ResourceUsage) -> ResourceUsage {
    ResourceUsage {
        cpus_milli: left.cpus_milli.saturating_add(right.cpus_milli),
        mem_bytes: left.mem_bytes.saturating_add(right.mem_bytes),
    }
}

/// Counts of one state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StateCounts {
    pub apps: u32,
    pub pods: u32,
    pub groups: usize,
    /// Number of apps with queued instances.
    pub queued_apps: u32,
    /// Number of queued instances.
    pub queued: usize,
    /// Number of jobs with a schedule that fail.
    pub failing_jobs: usize,
}

impl StateCounts {
    /// Counts the apps, groups, queued instances and failing jobs of a state.
    pub fn of(state: &State) -> Self {
        // The root exists also where it is not stored.
        let groups = state.groups.len() + usize::from(!state.groups.contains_key("/"));
        let scheduled = state.jobs.values().filter(|entry| entry.job.active_schedule().is_some());
        let failing_jobs = scheduled.filter(|entry| job_failure(state, entry).is_some()).count();
        let mut counts = Self { groups, failing_jobs, ..Self::default() };
        for entry in lookup::apps(state) {
            let queued = state.queue_count(&entry.app.id);
            *(if entry.app.is_pod() { &mut counts.pods } else { &mut counts.apps }) += 1;
            counts.queued_apps += u32::from(queued > 0);
            counts.queued += queued;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use serde_json::json;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn apps_groups_and_queued_instances_are_counted() {
        let mut state = fixture::cluster(&[("a", "")]);
        assert_eq!(StateCounts::of(&state), StateCounts { groups: 1, ..StateCounts::default() });
        let web = fixture::add_app(&mut state, fixture::app("/shop/web", json!({"instances": 3})));
        fixture::add_app(&mut state, fixture::app("/shop/db/main", json!({"instances": 0})));
        fixture::add_task(&mut state, &web, &AgentId::new("a"), &[]);
        // The root, /shop and /shop/db.
        assert_eq!(
            StateCounts::of(&state),
            StateCounts { apps: 2, pods: 0, groups: 3, queued_apps: 1, queued: 2, failing_jobs: 0 }
        );
    }
}
