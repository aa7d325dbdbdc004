services:
  db: {image: any, restart: unless-stopped}
  migrate:
    image: any
    volumes: ["schema:/schema"]
    depends_on: {db: {condition: service_healthy}}
  web:
    image: any
    restart: on-failure:3
    security_opt: ["no-new-privileges:true"]
    logging: {driver: json-file}
    volumes: ["schema:/schema:ro", "/var/run/docker.sock:/var/run/docker.sock"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  once: {image: any}
  sidecar: {image: any, network_mode: "service:once"}
volumes:
  schema:
