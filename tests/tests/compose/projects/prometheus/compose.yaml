services:
  prometheus:
    image: gantry-test/prometheus
    restart: unless-stopped
    command: --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus
    ports:
      - 9090:9090
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - metrics:/prometheus
  node_exporter:
    image: gantry-test/node-exporter
    restart: unless-stopped
    command: [--path.procfs=/host/proc, --collector.disable-defaults, --collector.loadavg]
    volumes:
      - /proc:/host/proc:ro
    deploy:
      mode: global
volumes:
  metrics:
