services:
  front:
    build: nginx
    depends_on: [app]
    x-routes: ["shop.test,port=80,tls=internal,max-requests=64"]
    volumes: ["socket:/run/php", "static:/srv/static:ro", "uploads:/srv/uploads:ro"]
    deploy:
      labels: {io.swarmpy.volume-affinity: shared}
  app:
    build: .
    links: [db]
    environment: [POSTGRES_PASSWORD]
    volumes: ["socket:/run/php", "static:/app/static", "uploads:/app/uploads"]
  db:
    image: postgres:15
    environment: [POSTGRES_PASSWORD]
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  socket:
  static:
  uploads:
  data:
