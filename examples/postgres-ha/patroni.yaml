# start_db.py adds the addresses and the password.
scope: db
log:
  deduplicate_heartbeat_logs: true
restapi:
  listen: 0.0.0.0:8008
etcd3:
  # The addresses are fixed, and rediscovering them would wait for a dead member.
  use_proxies: true
watchdog:
  mode: "off"

bootstrap:
  # Read at the first start only. Change these later with `patronictl edit-config`.
  dcs:
    ttl: 20
    loop_wait: 1
    # Each of three etcd members gets a third of this time to respond.
    retry_timeout: 4
    # Without etcd, the primary keeps running for as long as it reaches every standby.
    failsafe_mode: true
    primary_start_timeout: 20
    synchronous_mode: quorum
    synchronous_mode_strict: true
    check_timeline: true
    # No limit: the quorum already decides which standby has every acknowledged commit.
    maximum_lag_on_failover: 9223372036854775807
    postgresql:
      use_pg_rewind: true
      parameters:
        wal_keep_size: 256MB

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /data/postgres
  custom_conf: /tmp/defaults.conf
  pgpass: /tmp/pgpass
  pre_promote: bash /app/pre-promote
  use_unix_socket: true
  use_unix_socket_repl: true
  remove_data_directory_on_rewind_failure: true
  basebackup:
    checkpoint: fast
  pg_hba:
    - local all,replication all trust
    - host all,replication all all scram-sha-256
  parameters:
    unix_socket_directories: /run/postgresql
    default_text_search_config: pg_catalog.english
    timezone: UTC
    max_slot_wal_keep_size: 4GB
    wal_retrieve_retry_interval: 500ms
    # A primary that shuts down waits this long for a silent standby.
    wal_sender_timeout: 10s
    wal_receiver_timeout: 10s
