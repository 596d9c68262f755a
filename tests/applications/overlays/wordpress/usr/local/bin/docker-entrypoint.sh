#!/bin/sh
# Before the web server starts, fill an empty document root. One that has WordPress is never updated.
set -e
case "$1" in
apache2*)
    if [ ! -e index.php ] && [ ! -e wp-includes/version.php ]; then
        echo "Copying WordPress to $PWD" >&2
        tar -cf - -C /usr/src/wordpress . | tar -xf -
        [ "$(id -u)" != 0 ] || chown -R www-data:www-data .
    fi
    if [ ! -s wp-config.php ] && env | grep -q '^WORDPRESS_'; then
        secret=$(head -c 64 /dev/urandom | sha256sum | cut -d ' ' -f 1)
        sed "s/GENERATED/$secret/" wp-config-docker.php >wp-config.php
        [ "$(id -u)" != 0 ] || chown www-data:www-data wp-config.php
    fi
    ;;
esac
exec "$@"
