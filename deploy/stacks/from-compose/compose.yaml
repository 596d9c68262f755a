# A web application that is built from this directory, its PostgreSQL database and a migration.
# Nothing in this file is specific to a cluster, so both commands run it:
#
#     POSTGRES_PASSWORD=choose-one docker compose up --build
#     POSTGRES_PASSWORD=choose-one swarmpy stack deploy --build visits
#
# Each request to port 8083 is counted in the database.
x-app: &app
  build:
    context: .
    args:
      BUSYBOX: ${BUSYBOX_IMAGE:-busybox:musl}
      POSTGRES: ${POSTGRES_IMAGE:-postgres:17}
  environment:
    PGHOST: db
    PGUSER: postgres
    PGPASSWORD: ${POSTGRES_PASSWORD:?choose a password for the database}
  read_only: true
  tmpfs:
    - /tmp
    - /var/lib/postgresql/data  # the base image declares a volume that the application does not use

services:
  web:
    <<: *app
    ports:
      - "8083:8080"
    volumes:
      - ./site.conf:/etc/site.conf:ro  # must be readable by all: the application does not run as root
    restart: unless-stopped
    stop_signal: SIGKILL  # as PID 1, httpd ignores SIGTERM
    depends_on:
      migrate:
        condition: service_completed_successfully

  migrate:
    <<: *app
    command: psql -v ON_ERROR_STOP=1 -f /app/schema.sql
    restart: "no"
    depends_on:
      db:
        condition: service_healthy

  db:
    image: ${POSTGRES_IMAGE:-postgres:17}
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?choose a password for the database}
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 2s
      start_period: 1m
      start_interval: 1s
    restart: unless-stopped

volumes:
  data:
