FROM gantry-test/debian-flask AS postgres
COPY --chown=postgres postgres.sh /usr/local/bin/
RUN install -d -o postgres -g postgres -m 700 /var/lib/postgresql/data /run/postgresql
ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin PGDATA=/var/lib/postgresql/data
USER postgres
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
ENTRYPOINT ["sh", "/usr/local/bin/postgres.sh"]

FROM gantry-test/debian-flask AS redis
USER redis
WORKDIR /var/lib/redis
CMD ["redis-server", "--protected-mode", "no"]
