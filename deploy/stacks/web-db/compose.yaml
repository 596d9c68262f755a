# A web application, its database and a job that creates the schema. The password is a secret.
#
#   openssl rand -hex 16 | swarmpy secret create db_password -
#   swarmpy stack deploy -c deploy/stacks/web-db/compose.yaml app
services:
  web:
    image: adminer:5
    ports:
      - 8082:8080
    environment:
      ADMINER_DEFAULT_SERVER: db
    deploy:
      replicas: 2
      update_config:
        order: start-first
        failure_action: rollback

  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets:
      - db_password
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 5s
      start_period: 1m

  schema:
    image: postgres:17
    command:
      - sh
      - -c
      - |
        until pg_isready -h db -U postgres; do sleep 1; done
        PGPASSWORD=$$(cat /run/secrets/db_password) psql -h db -U postgres -v ON_ERROR_STOP=1 -f /schema.sql
    secrets:
      - db_password
    configs:
      - schema.sql
    deploy:
      mode: replicated-job
      restart_policy:
        max_attempts: 3

configs:
  schema.sql:
    file: schema.sql

secrets:
  db_password:
    external: true

volumes:
  data:
