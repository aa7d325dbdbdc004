FROM debian:trixie-slim

RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends redis-server tini \
 && rm -rf /var/lib/apt/lists/* \
 && install -d -o redis -g redis -m 700 /data

COPY --chown=redis start.sh check.sh set-password.sh /app/
USER redis
WORKDIR /data
# -g passes signals to both Redis and Sentinel.
ENTRYPOINT ["tini", "-g", "--"]
CMD ["bash", "/app/start.sh"]
