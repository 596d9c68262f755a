# A web server that is built from this directory, and served over HTTPS on every node:
#
#     DOMAIN=www.example.com swarmpy stack deploy --build site
services:
  web:
    build:
      context: .
      args:
        BASE: ${IMAGE:-busybox}
        GREETING: ${GREETING:-Hello}
    x-routes:
      - ${DOMAIN:-site.test}
    stop_signal: SIGKILL  # as PID 1, httpd ignores SIGTERM
    deploy:
      replicas: 3
      placement:
        max_replicas_per_node: 1
