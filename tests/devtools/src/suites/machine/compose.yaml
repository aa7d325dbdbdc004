name: notes
services:
  db:
    image: notes
    restart: always
    command: postgres -c listen_addresses=*
    deploy: &reserved
      resources: {reservations: {cpus: "0.4"}}
    stop_signal: SIGINT
    volumes: ["data:/data"]
    healthcheck:
      test: [CMD, grep, -q, ready, /data/postmaster.pid]
      interval: 15s
      timeout: 60s
      retries: 40
  web:
    image: notes
    restart: always
    init: true
    command: httpd -f -p 8000 -h /www
    volumes: ["./notes.sh:/www/cgi-bin/index.cgi:ro"]
    deploy: *reserved
    x-routes: [{host: notes.internal, port: 8000}]
    depends_on:
      db: {condition: service_healthy}
volumes:
  data:
