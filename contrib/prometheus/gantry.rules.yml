# Alert rules for Gantry, for Prometheus 2.42 or newer. docs/monitoring.md says how to use them.
#
# Only the leader has metrics of single apps, agents and masters. Aggregations with `by` leave out the label of the
# master, so that an alert goes on when another master leads; `keep_firing_for` covers the seconds between two leaders.
groups:
  - name: gantry
    rules:
      - alert: GantryNoLeader
        expr: (sum(gantry_leading) or vector(0)) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No master leads
          description: Tasks go on, but nothing can be changed and nothing is repaired. See `clusterctl masters`.

      - alert: GantryMasterUnreachable
        expr: max by (name) (gantry_master_reachable) == 0
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: The leader cannot reach master {{ $labels.name }}
          description: See `clusterctl masters`.

      - alert: GantryMasterCannotProxy
        expr: max by (name) (gantry_master_cannot_proxy) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: Master {{ $labels.name }} cannot reach the REST API of the leader
          description: Its clients get errors. `clusterctl status` on the leader names the port to open.

      - alert: GantryMasterDiskFull
        expr: max by (name) (gantry_master_disk_nearly_full) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: The disk of master {{ $labels.name }} is nearly full
          description: The master exits when it is full. `clusterctl masters` shows how much is left.

      - alert: GantryMasterDiskSlow
        expr: max by (name) (gantry_master_disk_slow) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: The disk of master {{ $labels.name }} is slow
          description: >-
            Every change waits for the disk of the leader and for a majority. `clusterctl masters` shows how long this one
            takes for a commit.

      # An agent without tasks that is cordoned or drained may be stopped for maintenance.
      - alert: GantryAgentDown
        expr: >-
          max by (agent, host) (gantry_agent_up) == 0
          unless (max by (agent, host) (gantry_agent_schedulable) == 0 and max by (agent, host) (gantry_agent_tasks) == 0)
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.host }} is not responding"
          description: >-
            Its tasks are started elsewhere, but for those that wait for their data, unless GantryAgentsHeldBack fires, too. If
            the machine does not come back, `clusterctl agents remove {{ $labels.agent }}` forgets it.

      # It names the cause when all agents are cut off, so it comes before their GantryAgentDown. The leader notices that within
      # seconds, and that it holds back some of many agents only after `--agent-timeout`.
      - alert: GantryAgentsHeldBack
        expr: max(gantry_leader_cut_off) > 0 or max(gantry_agents_held_back) > 0
        for: 45s
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: All or many agents are silent at once
          description: >-
            Their tasks are not started elsewhere yet, because the network is more likely to have failed than so many
            machines. See `clusterctl agents`. If a machine is really off, `clusterctl agents off HOST` starts its tasks
            elsewhere.

      - alert: GantryMachineCondition
        expr: max by (agent, host, condition) (gantry_agent_condition) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.host }} reports a problem: {{ $labels.condition }}"
          description: It gets no new tasks that need this. `clusterctl agents` shows what is wrong.

      - alert: GantryAgentDiskSilent
        expr: max by (agent, host) (gantry_agent_disk_silent) == 1
        for: 30s
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.host }} is not responding or cannot be written
          description: >-
            Tasks can neither start nor stop there, and those that are being stopped are not replaced. `clusterctl agents drain
            {{ $labels.agent }} --no-wait` starts those elsewhere that can move, and the others keep running.

      # Not by the healthy tasks: those of an app that fails at once are healthy for a moment, again and again.
      - alert: GantryAppDown
        expr: max by (app) (gantry_app_down) == 1
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.app }} serves nothing"
          description: "`clusterctl status {{ $labels.app }}` shows why."

      - alert: GantryAppTasksMissing
        expr: max by (app) (gantry_app_tasks_healthy) < max by (app) (gantry_app_instances)
        for: 15m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.app }} has fewer healthy tasks than it wants"
          description: "`clusterctl status {{ $labels.app }}` shows why."

      # The leader judges that, and not the counter of failures: that is of the past, also when the app was mended or removed.
      # Tasks that were lost with a machine do not count, since GantryAgentDown tells of it.
      - alert: GantryAppFailing
        expr: max by (app) (gantry_app_failing) == 1
        for: 2m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: Tasks of {{ $labels.app }} fail again and again
          description: "`clusterctl status {{ $labels.app }}` shows the last failures."

      # A new configuration sets the counter to 0, and that of a removed app ends.
      - alert: GantryAppOutOfMemory
        expr: >-
          max by (app) (increase(gantry_app_memory_kills_total[10m])) > 0
          and max by (app) (gantry_app_memory_kills_total) > 0
        labels:
          severity: warning
        annotations:
          summary: Processes of {{ $labels.app }} were killed because they used too much memory
          description: "`clusterctl status {{ $labels.app }}` shows what its tasks use. Give it more `mem`."

      - alert: GantryReleaseStopped
        expr: max by (app) (gantry_app_release_stopped) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: The release of {{ $labels.app }} is stopped, because a new task has failed
          description: "`clusterctl status {{ $labels.app }}` shows why, and how to go back or on."

      - alert: GantryJobFailing
        expr: max(gantry_scheduled_jobs_failing) > 0
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: Scheduled jobs have failed
          description: "`clusterctl status` names them, and `clusterctl runs JOB` shows why."

      # A frequent job whose run takes a little longer than its interval does not fire.
      - alert: GantryJobBlocked
        expr: max by (job_id, run) (gantry_job_skipped_starts{run!=""}) > 0
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.job_id }} skips scheduled starts because run {{ $labels.run }} is still active"
          description: "`clusterctl runs {{ $labels.job_id }}` shows the run, and `clusterctl stop {{ $labels.run }}` stops it."

      - alert: GantryJobMissed
        expr: max by (job_id) (gantry_job_skipped_starts{run=""}) > 0
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.job_id }} missed a scheduled start while the cluster had no leader"
          description: "`clusterctl jobs start {{ $labels.job_id }}` runs it now."

      # Certificates are valid for 90 days and renewed after half of that.
      - alert: GantryCertificateNotRenewed
        expr: min by (role) (gantry_certificate_days_left) < 30
        for: 1h
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of a machine with the role {{ $labels.role }} ends in {{ $value }} days"
          description: >-
            It should have been renewed automatically. `clusterctl {{ $labels.role }}s` shows which machine it is, and its log
            shows what is wrong.

      # The leader replaces a lost copy within minutes.
      - alert: GantryUploadsUnprotected
        expr: max by (health) (gantry_store_unprotected_trees) > 0
        for: 30m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} uploads are {{ $labels.health }}"
          description: "`clusterctl status` shows their groups, and what to do."

      # Raise the limit if a mirror has an interval of more than a few minutes.
      - alert: GantryMirrorOld
        expr: max by (owner) (gantry_mirror_age_seconds) > 15 * 60
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: The mirror of {{ $labels.owner }} is {{ $value | humanizeDuration }} old
          description: "A failover would lose the writes since then. `clusterctl volumes` shows why."

      # A daily round with its retries. Raise the limit for a rarer schedule.
      - alert: GantryBackupOld
        expr: max(gantry_backup_age_seconds) > 28 * 3600
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: Some data was last backed up {{ $value | humanizeDuration }} ago
          description: "`clusterctl backups` shows which, and why."

      # Certificates of ACME and of the local CA are renewed long before this. One from a secret is yours to replace.
      - alert: GantryRouteCertificateExpiring
        expr: min by (name) (gantry_route_certificate_days_left) < 14
        for: 1h
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.name }} expires in {{ $value }} days"
          description: "`clusterctl routes` shows where it comes from, and why it is not renewed."

      # Requests without a route are left out: scanners send them all day.
      - alert: GantryRouteErrors
        expr: >-
          sum by (app) (rate(gantry_ingress_responses_total{app!="",status="5xx"}[5m]))
          / sum by (app) (rate(gantry_ingress_responses_total[5m])) > 0.05
        for: 5m
        keep_firing_for: 2m
        labels:
          severity: warning
        annotations:
          summary: More than 5% of the requests to {{ $labels.app }} fail
          description: "`clusterctl status {{ $labels.app }}` shows its tasks and backends."
