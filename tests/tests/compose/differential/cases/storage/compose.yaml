x-service: &service {image: any, restart: always}
services:
  db:
    <<: *service
    volumes: ["./data/db:/var/lib/db", "named:/named", "outside:/outside", "/anonymous", "./absent:/export"]
  backup:
    <<: *service
    volumes: ["./data:/source:ro", "./data/db:/db:ro", "named:/named:ro", "/srv/backups:/backups"]
  web:
    <<: *service
    volumes: ["./config:/config", "./site:/site:ro", "./app.conf:/app.conf"]
  worker:
    <<: *service
    deploy: {replicas: 2}
    volumes: ["/anonymous"]
  unprivileged:
    <<: *service
    user: "33"
    volumes: ["./config:/config"]
volumes:
  named:
  outside: {external: true}
