FROM postgres-and-busybox
RUN mv /data/pg_wal /wal && ln -s /wal /data/pg_wal
USER postgres
CMD ["postgres", "-D", "/data", "-c", "listen_addresses=*", "-c", "shared_buffers=8MB"]
