services:
  front:
    build: nginx
    depends_on: [app]
    x-routes: ["shop.test,port=80,tls=internal,max-requests=64"]
    volumes: ["static:/srv/static", "uploads:/srv/uploads"]
    deploy:
      labels: {io.swarmpy.volume-affinity: shared}
  app:
    build: .
    command: >
      sh -c "python manage.py migrate && cp RELEASE static/ &&
      exec gunicorn app.asgi -k uvicorn.workers.UvicornWorker -b :8000"
    expose: [8000]
    depends_on: [db, redis]
    environment: [POSTGRES_PASSWORD]
    volumes: ["static:/app/static", "uploads:/app/media"]
  redis:
    image: redis:7
    volumes: ["queue:/data"]
  db:
    image: postgres:15
    environment: [POSTGRES_PASSWORD]
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  static:
  uploads:
  queue:
  data:
