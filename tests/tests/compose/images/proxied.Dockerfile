FROM gantry-test/debian-proxied AS nginx
CMD ["nginx", "-g", "daemon off;"]

# Like the official image, it starts as root and gives that up.
FROM gantry-test/debian-proxied AS tls-postgres
ENV PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin PGDATA=/tmp/data
STOPSIGNAL SIGINT
ENTRYPOINT ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "sh", "-c", "initdb --no-sync && exec postgres \"$@\"", "-"]

FROM gantry-test/debian-proxied AS plain-redis
CMD ["redis-server"]
