FROM gantry-test/debian-wordpress AS mariadb
COPY mariadb.sh /usr/local/bin/
RUN install -d -o mysql /run/mysqld
USER mysql
VOLUME /var/lib/mysql
ENTRYPOINT ["sh", "/usr/local/bin/mariadb.sh"]

FROM gantry-test/debian-wordpress AS wordpress
RUN rm -r /var/www/html && cp -rL /usr/share/wordpress /var/www/html; chown -R www-data /var/www/html
COPY wp-config.php /var/www/html/
VOLUME /var/www/html
CMD ["sh", "-c", "mkdir -p /run/apache2 && . /etc/apache2/envvars && exec apache2 -DFOREGROUND"]
