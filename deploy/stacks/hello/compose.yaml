# A web server with a templated config and a secret, and a job that checks it. Any image with BusyBox will do.
#
#   GREETING_PASSWORD=choose-one swarmpy stack deploy -c deploy/stacks/hello/compose.yaml hello
#   curl http://NODE:8081/
services:
  web:
    image: ${IMAGE:-busybox}
    command:
      - sh
      - -c
      - |
        echo "/private:admin:$$(cat /run/secrets/password)" >/dev/shm/httpd.conf
        trap 'exit 0' TERM
        httpd -f -p 80 -h /site -c /dev/shm/httpd.conf & wait
    ports:
      - ${PORT:-8081}:80
    configs:
      - source: page
        target: /site/index.html
      - source: page
        target: /site/private/index.html
    secrets:
      - password
    deploy:
      replicas: 2
      update_config:
        order: start-first

  check:
    image: ${IMAGE:-busybox}
    # Services start and update at the same time, so the job retries until the server has the current password.
    command:
      - sh
      - -c
      - |
        trap 'exit 1' TERM
        url="http://admin:$$(cat /run/secrets/password)@web/private/"
        attempts=60
        until reply=$$(timeout 5 wget -q -O - "$$url" 2>&1); do
          attempts=$$((attempts - 1))
          [ $$attempts -gt 0 ] || { echo "$$reply" >&2; exit 1; }
          sleep 1
        done
        echo "$$reply"
    secrets:
      - password
    deploy:
      mode: replicated-job
      restart_policy:
        delay: 1s

configs:
  page:
    template_driver: golang
    content: |
      Hello from {{.Service.Name}}.{{.Task.Slot}} on {{.Node.Hostname}}

secrets:
  password:
    environment: GREETING_PASSWORD
