services:
  db:
    image: gantry-test/mariadb
    container_name: blog_db
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: ${DB_PASSWORD:-hunter2}
    volumes:
      - db_data:/var/lib/mysql
    healthcheck:
      test: [CMD, mariadb-admin, ping]
      interval: 2s
      retries: 60
  wordpress:
    image: gantry-test/wordpress
    restart: always
    depends_on:
      db: {condition: service_healthy}
    environment:
      - WORDPRESS_DB_HOST=blog_db
      - WORDPRESS_DB_NAME=blog
      - WORDPRESS_DB_USER=blog
      - WORDPRESS_DB_PASSWORD=${DB_PASSWORD:-hunter2}
    ports:
      - 8000:80
    volumes:
      - site:/var/www/html
    labels:
      traefik.http.routers.blog.rule: Host(`blog.internal`)
      traefik.http.services.blog.loadbalancer.server.port: 80
volumes:
  db_data:
  site:
