services:
  web:
    build: .
    x-routes: ["shop.test,tls=internal"]
    volumes: ["data:/db"]
volumes:
  data:
