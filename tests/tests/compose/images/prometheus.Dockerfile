FROM gantry-test/debian-prometheus AS prometheus
RUN install -d -o prometheus /prometheus
USER prometheus
ENTRYPOINT ["prometheus"]

FROM gantry-test/debian-prometheus AS node-exporter
USER nobody
ENTRYPOINT ["prometheus-node-exporter"]
