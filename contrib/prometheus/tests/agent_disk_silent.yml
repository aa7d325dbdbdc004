# The disk of one agent is not responding or cannot be written.
rule_files: [../gantry.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'gantry_agent_disk_silent{agent="S1",host="n1"}'
        values: 0 1+0x10
      - series: 'gantry_agent_disk_silent{agent="S2",host="n2"}'
        values: 0+0x11
    alert_rule_test:
      - eval_time: 1m
        alertname: GantryAgentDiskSilent
      - eval_time: 3m
        alertname: GantryAgentDiskSilent
        exp_alerts:
          - exp_labels: {severity: critical, agent: S1, host: n1}
            exp_annotations:
              summary: "The disk of n1 is not responding or cannot be written"
              description: >-
                Tasks can neither start nor stop there, and those that are being stopped are not replaced. `clusterctl agents drain
                S1 --no-wait` starts those elsewhere that can move, and the others keep running.
