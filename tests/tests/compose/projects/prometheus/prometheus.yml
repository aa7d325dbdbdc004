global:
  scrape_interval: 1s
scrape_configs:
  - job_name: machines
    static_configs:
      - targets: [node_exporter:9100]
