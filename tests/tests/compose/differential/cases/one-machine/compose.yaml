services:
  proxy:
    image: proxy
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "./tls.key:/tls.key:ro", "./state.json:/state.json"]
  web: {image: web, restart: always, deploy: {replicas: 2}}
  worker: {image: worker, restart: always}
