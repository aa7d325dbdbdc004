set -e
if [ ! -f "$PGDATA/PG_VERSION" ]; then
    initdb --no-sync --pwfile "$POSTGRES_PASSWORD_FILE"
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c 'listen_addresses=*'
