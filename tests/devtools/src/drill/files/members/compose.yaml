name: shop
include: [postgres-ha/compose.yaml]
services:
  web:
    build: web
    init: true
    deploy: {mode: global}
    environment: {PGPASSWORD: "${DB_PASSWORD}"}
    ports: ["8000:8000"]
    x-routes: [shop.internal]
