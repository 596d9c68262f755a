FROM php:8.2-fpm-nginx
WORKDIR /app
COPY . .
EXPOSE 80
# nginx listens at once, and answers 502 until PHP-FPM has started.
CMD nginx -c /app/nginx.conf && php migrate.php && exec php-fpm --nodaemonize --fpm-config /app/php-fpm.conf
