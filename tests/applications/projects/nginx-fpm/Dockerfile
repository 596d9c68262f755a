FROM php:8.2-fpm-nginx
WORKDIR /app
COPY . .
CMD php migrate.php && cp RELEASE static/ && chown www-data uploads && \
    exec php-fpm --nodaemonize --fpm-config /app/php-fpm.conf
