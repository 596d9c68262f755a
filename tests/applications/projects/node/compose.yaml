services:
  web:
    build: .
    x-routes: ["shop.test,tls=internal"]
    volumes: ["data:/app/data"]
volumes:
  data:
