name: shop
x-app: &app
  build: app
  init: true
  secrets: [db_password, key]
services:
  migrate:
    <<: *app
    command: migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    command: web
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: "wget -qO- 127.0.0.1:8000/health", interval: 3s}
    deploy:
      replicas: 2
      update_config: {failure_action: rollback}
    x-routes:
      - {host: "${DOMAIN:-shop.internal}", port: 8000}
      - {host: "${DOMAIN:-shop.internal}", path: /admin, port: 8000, basicAuth: {secret: users}}
  worker:
    <<: *app
    command: worker
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    volumes: ["spool:/spool"]
    labels: {gantry.protect: data}
    x-failover: true
  report:
    <<: *app
    command: report
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-schedule: "30 4 * * *"
  db:
    image: postgres:15
    restart: always
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db_password}
    secrets: [db_password]
    healthcheck: {test: "pg_isready -h 127.0.0.1", interval: 3s, start_period: 1m}
    volumes: ["data:/var/lib/postgresql/data"]
    x-failover: true
    x-backup-dump: pg_dumpall -U postgres
secrets:
  db_password: {environment: DB_PASSWORD}
  key: {file: key}
  users: {file: users}
volumes:
  data:
  spool:
