# A web server that is built from this directory:
#
#     swarmpy stack deploy --build site
services:
  web:
    build:
      context: .
      args:
        BASE: ${IMAGE:-busybox}
        GREETING: ${GREETING:-Hello}
    ports:
      - "8082:80"
    stop_signal: SIGKILL  # as PID 1, httpd ignores SIGTERM
    deploy:
      replicas: 3
      placement:
        max_replicas_per_node: 1
