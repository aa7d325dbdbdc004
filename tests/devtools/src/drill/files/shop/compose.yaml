name: shop
x-app: &app
  build: app
  init: true
  secrets: [key]
x-protected: &protected
  x-mirror: {everySeconds: 10}
  x-failover: ${FAILOVER}
services:
  db:
    <<: *protected
    image: postgres:15
    restart: always
    stop_signal: SIGINT
    environment: {SITE: "${SITE:-production}"}
    volumes: ["data:/data", "wal:/wal", "spool:/spool"]
    healthcheck: {test: "grep ready /data/postmaster.pid && nc 127.0.0.1 5432 </dev/null", interval: 3s, start_period: 1m}
  migrate:
    <<: *app
    command: migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    command: web
    restart: always
    deploy: {replicas: 2}
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: "wget -qO- 127.0.0.1:8000/health", interval: 3s}
    x-routes:
      - {host: shop.internal, port: 8000}
      - {host: shop.internal, path: /admin, port: 8000, basicAuth: {secret: users}}
  worker:
    <<: [*app, *protected]
    command: worker
    restart: always
    volumes: ["spool:/spool"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes:
  data:
  wal:
  spool:
secrets:
  key: {file: key}
  users: {file: users}
