# Only the leader counts them, and knows that it is cut off.
rule_files: [../gantry.rules.yml]
evaluation_interval: 15s
tests:
  - name: Some of many agents are held back.
    interval: 1m
    input_series:
      - series: 'gantry_agents_held_back{instance="m1"}'
        values: 0 7+0x10
      - series: 'gantry_agents_held_back{instance="m2"}'
        values: 0+0x11
      - series: 'gantry_leader_cut_off{instance="m1"}'
        values: 0+0x11
    alert_rule_test:
      - eval_time: 1m
        alertname: GantryAgentsHeldBack
      - eval_time: 3m
        alertname: GantryAgentsHeldBack
        exp_alerts: &alerts
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "All or many agents are silent at once"
              description: "Their tasks are not started elsewhere yet, because the network is more likely to have failed than so many machines. See `clusterctl agents`. If a machine is really off, `clusterctl agents off HOST` starts its tasks elsewhere."
  - name: All agents are cut off. The cause is named before the alerts for each agent.
    interval: 15s
    input_series:
      - series: 'gantry_leader_cut_off{instance="m1"}'
        values: 0 1+0x20
      - series: 'gantry_leader_cut_off{instance="m2"}'
        values: 0+0x21
      - series: 'gantry_agents_held_back{instance="m1"}'
        values: 0+0x6 3+0x14
      - series: 'gantry_agent_up{agent="S1",host="n1"}'
        values: 1 0+0x20
    alert_rule_test:
      - eval_time: 45s
        alertname: GantryAgentsHeldBack
      - eval_time: 1m
        alertname: GantryAgentsHeldBack
        exp_alerts: *alerts
      - eval_time: 1m
        alertname: GantryAgentDown
      - eval_time: 3m
        alertname: GantryAgentsHeldBack
        exp_alerts: *alerts
