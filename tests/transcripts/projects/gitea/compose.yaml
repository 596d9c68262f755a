services:
  server:
    image: gitea/gitea:1.24
    container_name: gitea
    restart: always
    environment:
      - USER_UID=1000
      - GITEA__log__LEVEL=info
    volumes:
      - gitea:/data
      - /etc/timezone:/etc/timezone:ro
    ports:
      - "2222:22"
volumes:
  gitea:
