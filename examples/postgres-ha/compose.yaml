services:
  db:
    build: .
    restart: always
    x-members: ${DB_MEMBERS:-3}
    x-primary-check: {path: /primary, port: 8008}
    x-backup-dump: pg_dumpall
    environment:
      DB_PASSWORD: ${DB_PASSWORD:?}
      DB_QUICK_FAILOVER: ${DB_QUICK_FAILOVER:-false}
    volumes:
      - db_member:/data
    depends_on: [etcd]
    stop_grace_period: 60s
    healthcheck:
      # Passes on the primary, and on a standby that is in the commit quorum and has caught up.
      # The status code isn't enough: it is 200 as soon as a member holds the lease, before it accepts writes.
      test: >-
        curl -fsS 'http://127.0.0.1:8008/readiness?lag=16MB' &&
        curl -fsS http://127.0.0.1:8008/read-only-quorum |
        grep -qE '"state": "running".*("role": "primary"|"quorum_standby": true.*"streaming")'
      interval: 3s
      timeout: 5s
      # A new member first copies the whole database.
      start_period: 1h

  etcd:
    build: .
    command: [python3, /app/start_etcd.py]
    restart: always
    x-members: ${DB_MEMBERS:-3}
    volumes:
      - etcd_member:/data
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:2379/health"]
      interval: 3s
      timeout: 5s
      start_period: 5m

volumes:
  db_member:
  etcd_member:
    # After a restore, the members' data must decide which one is the primary.
    x-backup: false
