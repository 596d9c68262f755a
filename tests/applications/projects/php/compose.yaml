services:
  web:
    build: .
    x-routes: ["shop.test,tls=internal"]
    environment: [POSTGRES_PASSWORD]
  db:
    image: postgres:15
    environment: [POSTGRES_PASSWORD]
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  data:
