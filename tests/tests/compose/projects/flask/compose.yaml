x-app: &app
  build: .
  image: gantry-test/notes
  environment:
    DATABASE: host=db user=postgres
  secrets: [password]

services:
  db:
    image: gantry-test/postgres
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 2s
      retries: 60
  redis:
    image: gantry-test/redis
    restart: always
  migrate:
    <<: *app
    command: python3 notes.py migrate
    volumes:
      - ./schema.sql:/app/schema.sql:ro
    depends_on:
      db: {condition: service_healthy}
  web:
    <<: *app
    restart: always
    ports:
      - 8000:8000
    x-routes:
      - host: notes.internal
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/8000"]
      interval: 2s
      retries: 60
    depends_on: &after-migration
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}
  worker:
    <<: *app
    restart: always
    init: true
    command: python3 notes.py work
    depends_on: *after-migration

volumes:
  data:

secrets:
  password:
    file: ./password.txt
