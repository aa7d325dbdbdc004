# What the drill changes in examples/shop. The database is a small stand-in without PostgreSQL's tools, and has three volumes that
# must stay consistent. Bad releases are left to the operator, who follows the advice. The ledger keeps its rows in a host path and
# in a writable folder.
x-protected: &protected
  x-mirror: {everySeconds: 10}
  x-failover: ${FAILOVER}
services:
  db:
    <<: *protected
    stop_signal: SIGINT
    environment: {SITE: "${SITE:-production}"}
    volumes: !override ["data:/data", "wal:/wal", "spool:/spool"]
    healthcheck: {test: "grep ready /data/postmaster.pid && nc 127.0.0.1 5432 </dev/null"}
    x-backup-dump: !reset null
  web:
    deploy:
      update_config: !reset null
  worker: *protected
  ledger:
    <<: *protected
    build: app
    init: true
    restart: always
    entrypoint: [sh, -c, 'while sleep 1; do now=$$(date -u +%FT%T.000Z); echo $$now >>/ledger/rows; echo $$now >>/uploads/rows; done']
    volumes: ["/srv/ledger:/ledger", "./uploads:/uploads"]
volumes:
  wal:
