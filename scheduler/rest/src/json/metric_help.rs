//! What each metric means. `/metrics` shows it beside the type, and Grafana and Prometheus' own page from there.
//! The metrics of DNS, which agents have too, bring theirs (`dns::DnsMetrics`).

/// Help texts by the name of the metric, in the order of the names.
const HELP: &[(&str, &str)] = &[
    (
        "gantry_agent_condition",
        "Whether something is wrong with the machine of an agent, so that it gets no new tasks.",
    ),
    (
        "gantry_agent_cpus",
        "CPU cores of an agent: its capacity, what tasks have reserved, what the machine uses.",
    ),
    (
        "gantry_agent_disk_silent",
        "Whether the disk of an agent does not answer or cannot be written, so that tasks can neither start nor end there.",
    ),
    (
        "gantry_agent_memory_bytes",
        "Memory of an agent: its capacity, what tasks have reserved, what the machine uses.",
    ),
    (
        "gantry_agent_memory_expected_bytes",
        "Memory that the tasks of an agent have reserved or, if they state none, are expected to use.",
    ),
    ("gantry_agent_schedulable", "Whether an agent gets new tasks: 0 while it is cordoned or drained."),
    ("gantry_agent_sessions", "Agents that are connected to this master."),
    ("gantry_agent_tasks", "Tasks on an agent."),
    ("gantry_agent_up", "Whether an agent is connected and sends its heartbeats."),
    ("gantry_agents", "Agents that are connected, and those that were declared lost."),
    (
        "gantry_agents_held_back",
        "Agents that are overdue and not declared lost, because too many were lost lately or hardly any agent answers.",
    ),
    (
        "gantry_app_autoscale_limited",
        "Whether the load of an app with `autoscale` asks for more instances than its `max` or a quota allows.",
    ),
    ("gantry_app_autoscale_max", "The most instances that an app with `autoscale` may have."),
    ("gantry_app_cpus", "CPU cores of an app: what its tasks have reserved, and what they use."),
    (
        "gantry_app_down",
        "Whether an app serves nothing: no task serves, or tasks fail and none has served for `minHealthySeconds` since.",
    ),
    (
        "gantry_app_failing",
        "Whether tasks of an app fail again and again, also while all of them run: three or more within an hour, \
         and the last one lately.",
    ),
    (
        "gantry_app_failures_total",
        "Failures of tasks of an app since its configuration last changed, by kind.",
    ),
    ("gantry_app_instances", "Instances that an app wants."),
    ("gantry_app_memory_bytes", "Memory of an app: what its tasks have reserved, and what they use."),
    (
        "gantry_app_memory_kills_total",
        "Processes of an app that were killed because their task had used up its memory.",
    ),
    ("gantry_app_primary", "Whether an app with `primaryCheck` has a primary."),
    (
        "gantry_app_release_stopped",
        "Whether a failure has stopped the deployment of an app, so that a person has to decide.",
    ),
    (
        "gantry_app_restarts_total",
        "How often instances of an app were started again since its configuration last changed.",
    ),
    ("gantry_app_spare_members", "Members of an app that a drain or an update may stop now."),
    ("gantry_app_tasks_healthy", "Tasks of an app that run and pass their health checks, if it has any."),
    ("gantry_app_tasks_running", "Tasks of an app that run."),
    (
        "gantry_app_wait_seconds",
        "Time for which apps have waited for resources, since this master became the leader.",
    ),
    (
        "gantry_backup_age_seconds",
        "Age of the oldest among the last backups of volumes, dumps and the cluster; 0 without any.",
    ),
    ("gantry_backup_task_wins_total", "Backup tasks that have succeeded first."),
    ("gantry_backup_tasks_total", "Second tasks that slow indexes of arrays have got."),
    ("gantry_backups_failed", "Scheduled backups, checks and prunes whose last attempt has failed."),
    ("gantry_backups_missing", "Volumes and other places with data that have no backup."),
    (
        "gantry_certificate_days_left",
        "Days until the certificate of this master ends and, on the leader, the first one of an agent. They are \
         renewed by themselves.",
    ),
    (
        "gantry_cpus",
        "CPU cores of all agents: their capacity, what tasks have reserved, what the machines use.",
    ),
    (
        "gantry_elastic_instances",
        "Instances of roles with a range: those that are placed, and their maximum.",
    ),
    ("gantry_evictions_total", "Tasks that were evicted, by cause."),
    ("gantry_expiring_groups", "Groups that are removed when their time is over, such as previews."),
    ("gantry_failing_channels", "Notification channels whose last delivery has failed."),
    (
        "gantry_group_cpus",
        "CPU cores of a group: what its tasks have reserved, and the guarantee and the maximum of its quota.",
    ),
    (
        "gantry_group_disk_bytes",
        "Disk space of a group: what its tasks have reserved, and the guarantee and the maximum of its quota.",
    ),
    (
        "gantry_group_gpus",
        "GPUs of a group: what its tasks have reserved, and the guarantee and the maximum of its quota.",
    ),
    (
        "gantry_group_memory_bytes",
        "Memory of a group: what its tasks have reserved, and the guarantee and the maximum of its quota.",
    ),
    ("gantry_group_queue_length", "Apps and runs of a group that wait for resources."),
    (
        "gantry_group_queue_oldest_seconds",
        "Longest time for which an app or a run of a group has been waiting for resources.",
    ),
    (
        "gantry_group_share_ratio",
        "Dominant share of a group: the largest fraction of a resource of the cluster that it holds.",
    ),
    ("gantry_http_request_seconds_total", "Duration of all requests together, by method."),
    ("gantry_http_requests_total", "Requests that were answered, by method."),
    ("gantry_http_responses_total", "Responses, by the first digit of their status."),
    (
        "gantry_ingress_connections_total",
        "TCP connections and UDP flows that an ingress has forwarded to an app.",
    ),
    (
        "gantry_ingress_errors_total",
        "Responses with 5xx, responses that a task broke off, and connections that no task took.",
    ),
    (
        "gantry_ingress_latency_seconds",
        "Time from a request's head to the head of its response, at an ingress.",
    ),
    ("gantry_ingress_problems", "Things that an ingress cannot do, such as listening on a port."),
    (
        "gantry_ingress_responses_total",
        "Responses of an ingress, by the first digit of their status. `app` is empty if no route matched.",
    ),
    (
        "gantry_ingress_retries_total",
        "Further attempts of an ingress after a task did not take a request or connection.",
    ),
    ("gantry_ingresses", "Connected agents that run an ingress."),
    (
        "gantry_job_skipped_starts",
        "Scheduled starts that a job has skipped because `run` is still active, or has missed since its last run.",
    ),
    ("gantry_leader_cut_off", "Whether hardly any agent answers this leader, so that it declares none lost."),
    (
        "gantry_leading",
        "Whether this master leads. Only the leader has metrics of single apps, agents and groups.",
    ),
    ("gantry_log_commit_seconds_total", "Time that this master's disk took for its commits."),
    ("gantry_log_commits_total", "Commits of this master's log to its disk."),
    (
        "gantry_log_turn_seconds_max",
        "Longest time since the start for which the log's thread was busy at a stretch.",
    ),
    (
        "gantry_master_cannot_proxy",
        "Whether a master does not reach the REST API of the leader, so that its clients get errors.",
    ),
    (
        "gantry_master_disk_free_bytes",
        "Free space of the disk with the data of a master, when that one last answered.",
    ),
    ("gantry_master_disk_nearly_full", "Whether the disk with the data of a master is nearly full."),
    ("gantry_master_disk_slow", "Whether the disk of a master takes 0.1 s or more for a commit at present."),
    ("gantry_master_reachable", "Whether the leader has heard from a master lately."),
    ("gantry_masters", "Masters, by their role in the group."),
    (
        "gantry_memory_bytes",
        "Memory of all agents: their capacity, what tasks have reserved, what the machines use.",
    ),
    (
        "gantry_metrics_left_out",
        "Apps, agents, groups, and apps at an ingress (`traffic`) without metrics of their own, because there are too many.",
    ),
    (
        "gantry_mirror_age_seconds",
        "Age of the last snapshot in the mirror of a volume: what a failover would lose.",
    ),
    ("gantry_mirror_pause_seconds", "Time for which the last snapshot of a mirror has frozen the tasks."),
    ("gantry_mirror_sent_bytes", "Data that the last snapshot of a mirror has sent."),
    ("gantry_mirrors_missing", "Volumes that should have a mirror, and have no complete one."),
    ("gantry_network_addresses", "Addresses of apps on the cluster network, and service addresses."),
    ("gantry_network_machines", "Machines that have a subnet of the cluster network."),
    (
        "gantry_placements_dropped_total",
        "Placements that were no longer valid when they were applied, by reason.",
    ),
    ("gantry_queue_apps", "Apps with instances that wait for an agent."),
    ("gantry_queue_instances", "Instances that wait for an agent."),
    ("gantry_queue_oldest_run_seconds", "Age of the oldest run that has not been placed yet."),
    ("gantry_queue_runs", "Runs that have not been placed yet."),
    ("gantry_raft_applied_index", "Index of the last log entry that this master has applied."),
    ("gantry_raft_entries_behind", "Log entries that a master lacks."),
    ("gantry_raft_term", "Term of the replicated log."),
    ("gantry_registry_logins", "Logins with which agents pull private images."),
    ("gantry_route_certificate_days_left", "Whole days until the certificate of a route's host expires."),
    (
        "gantry_route_certificate_failing",
        "Whether the last attempt to get or renew the certificate of a route's host has failed.",
    ),
    ("gantry_run_records", "Ended runs of which the history has a short record."),
    ("gantry_run_resizes_total", "Times that an elastic run has grown or shrunk."),
    ("gantry_run_wait_seconds", "Time from the creation of runs to their first placement."),
    (
        "gantry_scheduled_jobs_failing",
        "Jobs with a schedule whose latest run has failed, or is started again after a failure.",
    ),
    ("gantry_snapshot_hold_seconds_max", "Longest time for which a snapshot held up the log's thread."),
    ("gantry_snapshots_total", "Snapshots that this master has begun."),
    ("gantry_store_bytes", "Size of all uploaded trees. Blocks that they share count for each of them."),
    ("gantry_store_results_bytes", "Size of the trees with results and checkpoints."),
    ("gantry_store_trees", "Uploaded directories, files and images."),
    (
        "gantry_store_unprotected_trees",
        "Uploaded trees with too few copies (`degraded`), or with none on an agent that is present.",
    ),
    ("gantry_submitter_cpus", "CPUs that the runs of a submitter hold in a group."),
    ("gantry_submitter_gpus", "GPUs that the runs of a submitter hold in a group."),
    ("gantry_tasks", "Tasks, by condition."),
    (
        "gantry_transfer_bytes_total",
        "Data that agents have sent each other, `direct` or `relayed` by this leader.",
    ),
    ("gantry_volume_copies_bytes", "Disk space of the copies of volumes that are set aside."),
    (
        "gantry_volume_copies_waiting",
        "Copies of volumes that are set aside until a person uses or deletes them.",
    ),
    (
        "gantry_volumes_held",
        "Instances whose task is stopped for a backup, a restore or a move of its volumes.",
    ),
    (
        "gantry_volumes_with_failed_transfer",
        "Instances whose last backup, restore or move of volumes has failed, within the last day.",
    ),
    ("marathon.apps.active.gauge", "Apps."),
    ("marathon.deployments.active.gauge", "Deployments that are running or stopped."),
    ("marathon.deployments.counter", "Deployments since this master started."),
    (
        "marathon.deployments.dismissed.counter",
        "Changes that were refused since this master started, because too many deployments were running.",
    ),
    ("marathon.groups.active.gauge", "Groups, with the root."),
    ("marathon.http.requests.active.gauge", "Requests that are being answered."),
    ("marathon.instances.inflight-kills.gauge", "Tasks that are being ended."),
    (
        "marathon.instances.launch-overdue.gauge",
        "Instances that have waited for longer than a launch may take.",
    ),
    ("marathon.instances.running.gauge", "Tasks that run."),
    ("marathon.instances.staged.gauge", "Tasks that are being started."),
    (
        "marathon.leadership.duration.gauge.seconds",
        "Time for which this master has led; 0 if it does not lead.",
    ),
    ("marathon.pods.active.gauge", "Pods."),
    ("marathon.tasks.launched.counter", "Tasks that were placed since this master started."),
    ("marathon.uptime.gauge.seconds", "Time since the start of this master."),
];

/// The metrics that count task updates have the state in the middle of their name.
const TASK_UPDATES: &str = "marathon.mesos.task-updates.";

/// Returns the help text of a metric, by the name that Marathon's JSON uses.
pub(super) fn help(name: &str) -> Option<&'static str> {
    if name.starts_with(TASK_UPDATES) {
        return Some("Tasks that have reached this state since this master started.");
    }
    let found = HELP.binary_search_by(|(known, _)| (*known).cmp(name)).ok()?;
    HELP.get(found).map(|(_, help)| *help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_texts_are_in_order_and_take_one_line() {
        assert!(HELP.is_sorted_by(|(one, _), (other, _)| one < other));
        assert!(HELP.iter().all(|(_, help)| help.ends_with('.') && !help.contains(['\n', '\\'])));
    }
}
