"""Sample Compose files, and helpers that write and convert them."""

from pathlib import Path
from typing import Any

from swarmpy.compose import Stack, convert, load
from swarmpy.compose.reading import Reading

AS_DOCKER = Reading(env_files=False, variables=False, keeps="everything")
FULL = """\
version: "3.13"
x-common: &common
  image: nginx:${TAG:-1.27}
  logging: {driver: json-file, options: {max-file: 3}}
services:
  web:
    <<: *common
    command: run --name "a b" 'c $$d' e\\ f g#h # comment
    entrypoint: [/init]
    hostname: "{{.Task.Slot}}"
    user: "1000"
    working_dir: /srv
    init: true
    tty: true
    stdin_open: true
    read_only: true
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    cap_add: [net_admin]
    cap_drop: [ALL]
    dns: 192.0.2.53
    dns_search: [example.test]
    extra_hosts: ["b=192.0.2.2", "a:[2001:db8::1]"]
    sysctls: [net.core.somaxconn=1024]
    ulimits: {nproc: 100, nofile: {soft: 1, hard: 2}}
    labels: {a: b}
    environment: {A: yes, B: 0440, C: 1.10, D: 1e3, E: 089, F: 2024-01-02, G: null, H: $$x, I: 1e6, J: "1e3"}
    ports:
      - 443:443/udp
      - 22:22
      - 9000
      - {target: 80, published: 8080, mode: host}
    networks:
      front: {aliases: [www]}
      outside:
    volumes:
      - data:/data:nocopy
      - ./site:/site:ro,rslave
      - /cache
      - {type: tmpfs, target: /run, tmpfs: {size: 1024}}
    secrets: [token, {source: shared, target: key, uid: "7", mode: 0400}]
    configs: [{source: site, target: /etc/site}]
    healthcheck: {test: curl localhost, interval: 5s, retries: 2}
    deploy:
      replicas: 2
      labels: [tier=front]
      endpoint_mode: vip
      placement:
        constraints: [node.role == worker]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 1
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 10}
        reservations:
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3}
      update_config: {order: start-first, delay: 2s, max_failure_ratio: 0.5}
      rollback_config: {parallelism: 0}
  job:
    <<: *common
    restart: on-failure:2
    deploy: {mode: replicated-job, replicas: 3}
networks:
  front: {attachable: true, driver_opts: {encrypted: ""}, ipam: {config: [{subnet: 10.9.0.0/24}]}}
  outside: {external: true}
  unused:
volumes:
  data: {driver: local, driver_opts: {type: nfs}}
secrets:
  token: {file: ./token}
  shared: {external: true, name: shared_v2}
configs:
  site: {file: site.conf, template_driver: golang}
"""

OVERRIDE = """\
version: "3.13"
services:
  web:
    command: [other]
    entrypoint: []
    read_only: false
    init: false
    user: ""
    stop_grace_period: 0s
    cap_add: [sys_time]
    dns: [192.0.2.54]
    env_file: web.env
    environment: {B: "", C: null, NEW: "1"}
    labels: {a: "", c: d}
    logging: {driver: syslog}
    ulimits: {nofile: 9}
    ports: ["22:2222", "81:81"]
    volumes: ["/srv:/site"]
    secrets: [{source: token, target: other}]
    networks:
      front: {aliases: [app]}
    healthcheck: {retries: 0, timeout: 1s}
    deploy:
      replicas: 0
      placement: {constraints: [node.labels.a == b]}
      resources: {limits: {memory: 1G}}
      update_config: {parallelism: 4}
  job:
    logging: {options: {max-size: 1m}}
networks:
  front: {internal: true}
"""


def write(name: str, text: str) -> str:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(text.encode())
    return name


def write_full() -> str:
    write("token", "canary")
    write("site.conf", "site")
    write("web.env", 'A=from-file\nQ="quoted" # comment\nUNSET\n')
    return write("compose.yaml", FULL)


def stack_of(text: str, **environ: str) -> Stack:
    return convert(load([write("compose.yaml", text)], environ=environ), "s")


def service(body: str) -> str:
    """A file with one service, whose `body` starts on line 4."""
    return "services:\n  a:\n    image: i\n" + "".join(f"    {line}\n" for line in body.split("\n"))


def container(stack: Stack, index: int = 0) -> dict[str, Any]:
    return stack.services[index]["TaskTemplate"]["ContainerSpec"]


def bodies(stack: Stack) -> list[Any]:
    return [stack.services, stack.networks, stack.secrets, stack.configs]
