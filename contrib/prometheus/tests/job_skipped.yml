# A run of `backup` hangs, `report` has missed a start, and a run of `poll` overlaps the next start for two minutes.
rule_files: [../gantry.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'gantry_job_skipped_starts{instance="m1", job_id="backup", run="backup/1a"}'
        values: 1+0x10
      - series: 'gantry_job_skipped_starts{instance="m2", job_id="backup", run="backup/1a"}'
        values: 1+0x10
      - series: 'gantry_job_skipped_starts{instance="m1", job_id="report"}'
        values: 2+0x10
      - series: 'gantry_job_skipped_starts{instance="m1", job_id="poll", run="poll/2b"}'
        values: 1 2 stale
    alert_rule_test:
      - eval_time: 2m
        alertname: GantryJobBlocked
      - eval_time: 6m
        alertname: GantryJobBlocked
        exp_alerts:
          - exp_labels: {severity: warning, job_id: backup, run: backup/1a}
            exp_annotations:
              summary: "Job backup skips scheduled starts because run backup/1a is still active"
              description: "`clusterctl runs backup` shows the run, and `clusterctl stop backup/1a` stops it."
      - eval_time: 6m
        alertname: GantryJobMissed
        exp_alerts:
          - exp_labels: {severity: warning, job_id: report}
            exp_annotations:
              summary: "Job report missed a scheduled start while the cluster had no leader"
              description: "`clusterctl jobs start report` runs it now."
