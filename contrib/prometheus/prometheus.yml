# An example for Prometheus: scrapes all masters and loads the alert rules. Replace the addresses. `clusterctl env` prints
# that of a master: the port is 5051 if you installed over SSH, and otherwise 8080.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - gantry.rules.yml

scrape_configs:
  - job_name: gantry
    # In a cluster with TLS, with the certificate that `clusterctl ca show` prints, and a token of the role `view`. The names
    # below have to be IP addresses, names of the machines, or those of --allowed-host:
    # scheme: https
    # tls_config: {ca_file: /etc/gantry/ca.pem}
    # authorization: {credentials_file: /etc/gantry/prometheus.token}
    static_configs:
      - targets: [master1:5051, master2:5051, master3:5051]

  # The metrics of the apps that have a label `metrics`, from each port of each task.
  - job_name: apps
    marathon_sd_configs:
      # In a cluster with TLS: https://, and `tls_config` and `authorization` as above, beside `servers`.
      - servers: [http://master1:5051, http://master2:5051, http://master3:5051]
    relabel_configs:
      - source_labels: [__meta_marathon_app_label_metrics]
        regex: .+
        action: keep
      - source_labels: [__meta_marathon_app]
        target_label: app
      - source_labels: [__meta_marathon_task]
        target_label: task
