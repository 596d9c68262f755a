services:
  web:
    build: .
    command: sh -c "python manage.py migrate && gunicorn app.asgi -k uvicorn.workers.UvicornWorker -b :8000"
    x-routes: ["shop.test,port=8000,tls=internal"]
    environment: [POSTGRES_PASSWORD]
    volumes: ["media:/app/media"]
    deploy:
      labels: {io.swarmpy.volume-affinity: shared}
  worker:
    build: .
    command: rq worker --url redis://redis
    volumes: ["media:/app/media"]
  redis:
    image: redis:7
    volumes: ["queue:/data"]
  db:
    image: postgres:15
    environment: [POSTGRES_PASSWORD]
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  media:
  queue:
  data:
