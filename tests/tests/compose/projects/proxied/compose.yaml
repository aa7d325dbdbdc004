services:
  proxy:
    image: gantry-test/traefik
    command: [traefik, --providers.docker, --providers.docker.exposedbydefault=false, "--entrypoints.web.address=:80"]
    ports: ["8000:80"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    restart: always
  web:
    image: gantry-test/nginx
    restart: always
    environment: {RELEASE: "${RELEASE:-1}"}
    deploy: {replicas: 2}
    labels:
      traefik.enable: "true"
      traefik.http.routers.web.rule: Host(`shop.test`)
      traefik.http.services.web.loadbalancer.server.port: "80"
  db:
    image: gantry-test/tls-postgres
    command: [-k, /tmp, -c, ssl=on, -c, ssl_cert_file=/server.crt, -c, ssl_key_file=/server.key]
    volumes: ["./server.crt:/server.crt:ro", "./server.key:/server.key:ro"]
    healthcheck: {test: "psql 'host=127.0.0.1 user=postgres sslmode=require' -c 'select 1'", interval: 3s, start_period: 1m}
  cache:
    image: gantry-test/plain-redis
