ARG BASE=debian:bookworm-slim
FROM $BASE
RUN command -v keepalived || { apt-get update && apt-get install -y --no-install-recommends keepalived curl iputils-arping; }
COPY start.sh /start.sh
ENTRYPOINT ["sh", "/start.sh"]
