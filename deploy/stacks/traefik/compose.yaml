# Traefik routes requests to the services that have traefik.* labels. It reads them from a read-only API.
#
#   swarmpy stack deploy -c deploy/stacks/traefik/compose.yaml edge
#   curl -H 'Host: whoami.localhost' http://NODE/
services:
  traefik:
    image: ${TRAEFIK_IMAGE:-traefik:v3.7}
    command:
      - --entrypoints.web.address=:80
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=proxy
      - --providers.swarm.refreshseconds=2
    ports:
      - ${PORT:-80}:80
    networks:
      - proxy
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
    deploy:
      placement:
        constraints:
          - node.role == manager

  whoami:
    image: ${WHOAMI_IMAGE:-traefik/whoami}
    networks:
      - proxy
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.localhost`)
        traefik.http.services.whoami.loadbalancer.server.port: "80"

networks:
  proxy:
    name: proxy
