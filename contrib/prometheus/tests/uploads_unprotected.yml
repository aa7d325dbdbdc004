# Uploads lack a copy for longer than a repair takes.
rule_files: [../gantry.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'gantry_store_unprotected_trees{health="degraded"}'
        values: 0 3+0x40
      - series: 'gantry_store_unprotected_trees{health="unavailable"}'
        values: 0+0x41
    alert_rule_test:
      - eval_time: 10m
        alertname: GantryUploadsUnprotected
      - eval_time: 35m
        alertname: GantryUploadsUnprotected
        exp_alerts:
          - exp_labels: {severity: warning, health: degraded}
            exp_annotations:
              summary: "3 uploads are degraded"
              description: "`clusterctl status` shows their groups, and what to do."
