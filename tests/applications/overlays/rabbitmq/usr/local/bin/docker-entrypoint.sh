#!/bin/sh
# Give the data to the user rabbitmq, and run the server as that user. It names its folder there after the host.
set -e
if [ "$1" = rabbitmq-server ] && [ "$(id -u)" = 0 ]; then
    mkdir -p /var/log/rabbitmq
    chown -R rabbitmq /var/lib/rabbitmq /var/log/rabbitmq
    # shellcheck disable=SC2016  # the inner shell expands them
    exec su -m rabbitmq -c 'exec "$0" "$@"' -- "$@"
fi
exec "$@"
