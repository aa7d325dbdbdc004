# One of two mirrors stops, and a nightly backup is missed.
rule_files: [../gantry.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'gantry_mirror_age_seconds{owner="/db",volume="a"}'
        values: 0+60x30
      - series: 'gantry_mirror_age_seconds{owner="/files",volume="b"}'
        values: 59+0x30
      - series: gantry_backup_age_seconds
        values: 86400+60x300
    alert_rule_test:
      - eval_time: 15m
        alertname: GantryMirrorOld
      - eval_time: 25m
        alertname: GantryMirrorOld
        exp_alerts:
          - exp_labels: {severity: warning, owner: /db}
            exp_annotations:
              summary: The mirror of /db is 25m 0s old
              description: "A failover would lose the writes since then. `clusterctl volumes` shows why."
      - eval_time: 3h
        alertname: GantryBackupOld
      - eval_time: 5h
        alertname: GantryBackupOld
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Some data was last backed up 1d 5h 0m 0s ago
              description: "`clusterctl backups` shows which, and why."
