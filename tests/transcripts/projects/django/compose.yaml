x-app: &app
  image: shop:1
  restart: unless-stopped
  environment:
    DATABASE_HOST: db
    LOG_LEVEL: info
  depends_on:
    cache: {condition: service_started}
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *app
    command: gunicorn --bind 0.0.0.0:8000 shop.wsgi
    expose: ["8000"]
  worker:
    <<: *app
    command: celery -A shop worker
  migrate:
    image: shop-migrate:1
    restart: "no"
    depends_on:
      db: {condition: service_healthy}
  cache:
    image: redis:8
    restart: unless-stopped
  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: example-password
    healthcheck:
      test: pg_isready
      interval: 10s
    volumes:
      - db:/var/lib/postgresql/data
volumes:
  db:
