"""What is timed, in this order. tests/test_bench_interfaces.py fails if a command or request is missing.

A line begins with `read` or `write`, or with `setup` if it is not timed. After `?`, the exit status may be 1,
as when `status` finds a problem. A name in braces stands for a value that differs between clusters.
"""

from collections.abc import Iterator
from typing import NamedTuple

from swarmpy.cli.parser import registry

CLI_READS = """
read? status
read? status shop
read stack ls
read stack ps shop
read stack services shop
read stack settings shop
read stack history shop
read stack diff shop 2 4
read stack config -c stacks/shop-4.json
read stack deploy --plan --resolve-image never -c stacks/shop-5.json shop
read stack rollback --plan shop
read stack rollback --data --plan shop
read stack logs --tail 100 shop
read stack logs --grep Traceback shop
read service ls
read service inspect shop_web
read service ps shop_web
read service logs --tail 100 shop_web
read service logs --since 24h shop_web
read service logs --grep Traceback shop_web
read service rebalance --plan --all
read route ls
read route logs --tail 100 shop_web
read route logs --since 24h --min-duration 96ms
read route logs --since 168h --grep /orders/1234
read volume ls
read volume inspect shop_data
read network ls
read network inspect shop_default
read image ls
read image prune --dry-run
read explain shop_web
read explain https://shop.test
read explain --since 168h shop
read explain --since 24h
read stats --no-stream
read stats --since 24h shop_web
read stats --since 168h
read events --since 1h --until 0s
read? doctor --cluster
read? net doctor
read join-token worker
read swarm join-token worker
read swarm ca
read node ls
read node inspect w1
read node ps w1
read info
read version
read system df
read system prune --dry-run
read snapshot ls
read snapshot ls --volumes
read snapshot configure
read snapshot password
read snapshot restore --list
read backup --passphrase-file secret -
read user ls
read user inspect ci
read completion bash
write stack deploy --resolve-image never -c stacks/shop-4.json shop
"""
CLI_WRITES = """
write import --from {host} imported
write stack deploy --resolve-image never -c stacks/shop-5.json shop
write stack rollback --data shop
write stack rollback --to 2 shop
write snapshot create --stack shop
write stack restart shop
write snapshot restore --as copy shop_data
write volume export copy copy.tar
write volume import --overwrite copy copy.tar
write volume move --to {other_node} copy
write volume rm --force --node {other_node} copy
write secret create key secret
read secret ls
read secret inspect key
write config create settings secret
read config ls
read config inspect settings
write network create --driver overlay extra
write service create --no-resolve-image --name app --label com.docker.stack.namespace=app --update-parallelism 0 --rollback-parallelism 0 --update-monitor 1s --rollback-monitor 1s --secret key --config settings --network extra app:1
write service scale app=2
write service update --no-resolve-image --image app:2 app
write service rollback app
write service restart app
write service confirm-password app
write secret update key other
write config update settings other
setup service update --no-resolve-image --canary 25% --image app:3 --detach app
write service pause app
write service resume --detach app
write service abort app
setup service update --no-resolve-image --image app:4 app
write service promote app
setup service update --no-resolve-image --image app:5 --detach app
write stack abort app
setup service update --no-resolve-image --image app:6 app
write stack promote app
write service rm app
write secret rm key
write config rm settings
write network rm extra
write network prune --force
setup service create --no-resolve-image --detach --name nightly --mode replicated-job --schedule @yearly job:1
write service run nightly
read service runs nightly
write run --no-volumes nightly true
setup service rm nightly
write stack follow blog https://git.test/blog.git
read stack builds blog
read stack build-log blog
write stack env set --no-deploy blog NAME=value
read stack env ls blog
write stack env unset --no-deploy blog NAME
write stack unfollow blog
write stack rm blog
write node update --label-add zone=a w1
write swarm update --task-history-limit 6
write swarm update --autolock
read swarm unlock-key
setup swarm update --autolock=false
read address ls
write notify add --name ops json://receiver.test
read notify ls
write notify test ops
write notify rm ops
write user create --role viewer guest
write user update --role deployer --stack-add shop guest
write user rotate guest
write user rm guest
write grant add shop port=8080
read grant ls
write grant rm shop port=8080
write set shop closed-ports
read set
write set --rm shop closed-ports
write context create bench {host}
read context ls
write context use default
write context rm bench
write system prune --force
write system purge-logs site1
"""
DOCKER = """
read info
read version
read node ls
read node ps w1
read service ls
read service ps shop_web
read service inspect shop_web
read service logs --tail 100 shop_web
read stack ls
read stack ps shop
read stack services shop
read network ls
read ps
write secret create docker secret
read secret ls
write secret rm docker
write service create --detach --no-resolve-image --name docker app:1
write service update --detach --env-add A=b docker
write service scale --detach docker=2
write service rm docker
write stack deploy --detach --resolve-image never -c stacks/site1-5.json site1
write stack rm site1
"""
API = """
read GET /services?status=true
read GET /services/shop_web
read GET /tasks
read GET /nodes
read GET /networks
read GET /swarmpy/v1/volumes
read GET /swarmpy/v1/routes
read GET /swarmpy/v1/overview
read GET /swarmpy/v1/stacks/shop/releases
read GET /swarmpy/v1/stacks/shop/snapshots
read GET /swarmpy/v1/history/timeline?since=-604800
read GET /swarmpy/v1/history/logs?stack=shop&grep=Traceback
read POST /swarmpy/v1/stacks/shop/deploy?plan=true {deployment}
write POST /swarmpy/v1/services/shop_worker/restart
"""
ADMIN_API = """
read GET /metrics
read GET /swarmpy/v1/history/at-risk?node={node}
"""
DASHBOARD = """
read GET feed
read GET overview
read GET services/{service}
read GET services/{service}/stats
read GET services/{service}/traffic
read GET services/{service}/logs
read GET stacks/shop/site
read GET stacks/shop/releases
read GET stacks/shop/releases/3/changes
read GET stacks/shop/releases/3/rollback
read GET stacks/shop/releases/3/logs
read GET services/{service}/history/hour
read GET services/{service}/history/day
read GET services/{service}/history/week
read GET nodes/{node}/history/day
read GET timeline/week
read GET stacks/shop/logs/{yesterday}/{now}
read GET nodes/{node}/logs/{yesterday}/{now}
read GET services/shop_web/search/54726163656261636b
read GET usage
read GET nodes/{node}/drain
read GET volumes
read GET volumes/sizes
read GET routes
read GET acme
read GET internal-ca
read GET snapshot-settings
read GET snapshots
read GET stacks/shop/snapshots
read GET doctor
write POST services/{worker}/scale {three_replicas}
write POST services/{worker}/restart
write POST nodes/{node}/activate
"""

_MACHINE = "changes the machine or its membership; `calls` and `cluster` time joins"
_SSH = "works on other machines over SSH"
_ENGINE = "needs a real Engine, and concerns one container"
_SAME = "sends the same request as the CLI's command"
_STACK_VERBS = (
    *("rollback", "data-rollback", "data-rollback/plan", "snapshot", "refresh"),
    *("maintenance", "retry", "variables/set", "variables/remove"),
)
NOT_TIMED = {
    **dict.fromkeys(("init", "join", "leave", "swarm init", "swarm join", "swarm leave"), _MACHINE),
    **dict.fromkeys(("install", "uninstall", "daemon", "swarm unlock", "restore"), _MACHINE),
    **dict.fromkeys(("node promote", "node demote", "node rm", "node reconnect"), _MACHINE),
    **dict.fromkeys(("node add", "node upgrade", "node reboot", "ssh-relay"), _SSH),
    **dict.fromkeys(("exec", "cp", "port-forward", "network connect", "network disconnect"), _ENGINE),
    **dict.fromkeys(("image push", "image untag"), "needs a real Engine; `images` times a push"),
    **dict.fromkeys(("lab", "sim"), "is a tool for tests"),
    **dict.fromkeys(("address add", "address rm", "address resume"), "needs keepalived or a DNS provider"),
    "user resume": "applies only after a restore",
    "stack clone": "takes as long as its data; the lab's test of clones times it",
    "stack hand-back": "applies only after a take-over of a Compose project, and prints its own downtime",
    "net peers": "needs WireGuard",
    **dict.fromkeys(("snapshot verify", "snapshot rm"), "follows a restic run for every volume"),
    "volume replicate": "needs DRBD; see `replication`",
    "volume use": "applies only to a volume with diverged copies",
    "service restore": "applies only to a service with a checkpoint",
    "dashboard": "its requests are timed",
}
NOT_TIMED_REQUESTS = {
    **{f"POST services/{{id}}/{verb}": _SAME for verb in ("rollback", "promote", "abort", "pause", "resume")},
    **{f"POST stacks/{{stack}}/{verb}": _SAME for verb in _STACK_VERBS},
    "GET stacks/{stack}/variables": _SAME,
    "GET stacks/{stack}/builds/{number}": _SAME,
    "POST nodes/{id}/drain": "differs from `activate` only in a value",
}


class Case(NamedTuple):
    kind: str
    may_fail: bool
    text: str


def parse(script: str) -> Iterator[Case]:
    for kind, _, text in (line.partition(" ") for line in script.strip().splitlines()):
        yield Case(kind.removesuffix("?"), kind.endswith("?"), text)


def reference_commands() -> Iterator[str]:
    """Yield the commands of the CLI's reference."""
    for name in (name for names in registry.SECTIONS.values() for name in names):
        if name in registry.GROUPS:
            yield from (f"{name} {one.name}" for one in registry.load_group(name).commands)
        else:
            yield name
