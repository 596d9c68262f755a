"""RabbitMQ from Debian 12's package, in an image that starts as the official one does.

It is built on first use, by `wordpress.provide_images`. Its entrypoint is in `overlays`.
"""

from tests.applications.base_images import BaseImage

RABBITMQ = BaseImage(
    "rabbitmq:3.10",
    ("rabbitmq-server",),
    ("usr/lib/rabbitmq", "usr/lib/erlang", "usr/bin/erl", "usr/bin/escript", "var/lib/rabbitmq"),
    ("rabbitmq-server",),
    prepare="""
        mkdir -p /var/lib/rabbitmq
        rm -rf /usr/lib/erlang/man /usr/lib/erlang/lib/*/src /usr/lib/erlang/lib/*/examples
    """,
    settings={
        "Entrypoint": ["docker-entrypoint.sh"],
        "Env": [
            "PATH=/usr/lib/rabbitmq/bin:/usr/local/bin:/usr/bin:/bin",
            "HOME=/var/lib/rabbitmq",
            "RABBITMQ_LOGS=-",
            "ELIXIR_ERL_OPTIONS=+fnu",
        ],
        "Volumes": {"/var/lib/rabbitmq": {}},
        "ExposedPorts": {f"{port}/tcp": {} for port in (4369, 5672, 25672)},
    },
)
