x-service: &service {image: any, restart: always}
services:
  proxy:
    <<: *service
    ports: ["80:80", "443:443", "8080:8080"]
    networks: [front, outside]
  web:
    <<: *service
    container_name: shop_web
    ports: ["127.0.0.1:8000:80"]
    networks: {front: {aliases: [www]}, back: {aliases: [client]}}
  db:
    <<: *service
    networks: [back]
  alone:
    <<: *service
    network_mode: none
networks:
  front:
  back: {internal: true}
  outside: {external: true}
