services:
  redis:
    build: .
    restart: always
    x-members: ${REDIS_MEMBERS:-3}
    x-primary-check: {test: bash /app/check.sh primary}
    environment:
      # Under this name, redis-cli in the container finds the password too.
      REDISCLI_AUTH: ${REDIS_PASSWORD:?}
    volumes:
      - redis_member:/data
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, bash, /app/check.sh, health]
      interval: 3s
      timeout: 5s
      start_period: 10m

volumes:
  redis_member:
