FROM debian:trixie-slim

RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
      curl etcd-client etcd-server locales postgresql-17 tini \
      python3-click python3-dateutil python3-etcd python3-pip python3-prettytable \
      python3-psutil python3-psycopg2 python3-yaml python3-ydiff \
 && pip install --no-cache-dir --break-system-packages 'patroni[etcd3]==4.1.6' \
 && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/17
# Dumps from the official postgres image need its locale.
RUN localedef -i en_US -f UTF-8 en_US.UTF-8 \
 && install -d -o postgres -g postgres -m 700 /data /run/postgresql

COPY --chown=postgres patroni.yaml start_db.py start_etcd.py load-dump set-password pre-promote /app/
ENV PATH=/app:/usr/lib/postgresql/17/bin:$PATH LANG=en_US.utf8 PYTHONUNBUFFERED=1 PATRONICTL_CONFIG_FILE=/tmp/patroni.yaml
USER postgres
ENTRYPOINT ["tini", "--"]
CMD ["python3", "/app/start_db.py"]
