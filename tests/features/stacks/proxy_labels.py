"""Compose files with labels for other proxies."""

HASH = "$6$salt$" + "a" * 86
USERS = f"ann:{HASH}".replace("$", "$$")

SHOP = f"""
services:
  web:
    image: app
    container_name: site
    networks: [default, edge]
    labels:
      traefik.docker.network: edge
      traefik.http.services.web.loadbalancer.server.port: 8000
      traefik.http.routers.plain.rule: Host(`shop.test`)
      traefik.http.routers.plain.entrypoints: http
      traefik.http.routers.plain.middlewares: https-redirect
      traefik.http.routers.web.rule: Host(`shop.test`)
      traefik.http.routers.web.tls: "true"
  admin:
    image: app
    networks: [default, edge]
    labels:
      traefik.http.services.admin.loadbalancer.server.port: 8080
      traefik.http.routers.admin.rule: Host(`admin.shop.test`)
      traefik.http.routers.admin.middlewares: staff@docker
      traefik.http.middlewares.staff.basicauth.users: {USERS}
  worker: {{image: app, networks: [default, edge]}}
networks: {{edge: {{external: true}}}}
"""


def one_service(middlewares: str, more: str = "") -> str:
    """Return a file whose service `web` is behind these middlewares. It defines `staff`."""
    return f"""
services:
  web:
    image: app
    expose: [80]
    labels:
      traefik.http.routers.web.rule: Host(`shop.test`)
      traefik.http.routers.web.middlewares: "{middlewares}"
      traefik.http.middlewares.staff.basicauth.users: {USERS}
{more}
"""
