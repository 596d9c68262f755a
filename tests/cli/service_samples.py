"""Flags for `service create` and `service update`, a service spec with many fields set, and how specs compare."""

from typing import Any

from tests.cli.fake_cluster import NET_B

CREATE = """
--name a
--name a --replicas 0
--name a --replicas 0x10
--hostname h --user 1000:1000 --workdir /w --stop-signal SIGUSR1 -t --read-only --isolation default
--user=root -w/tmp --tty=false --init
--init=false --stop-grace-period 1m30s
--stop-grace-period 0s
--entrypoint "sh -c 'a b'"
--label a=1 -l b=2 --label a=3 --label empty --container-label c=d --container-label c=e
-e A=1 -e B=2 --env A=3 -e UNSET_HERE -e HOME_FROM_CLIENT
--env-file env.list -e FILE=over
--group wheel --group 100
--mount type=volume,source=data,target=/v --mount type=bind,src=/a,dst=/b,readonly
--mount type=bind,src=/a,dst=/b,ro=false,bind-propagation=rslave
--mount type=bind,src=/a,dst=/b,ro,bind-recursive=writable
--mount type=tmpfs,target=/t,tmpfs-size=64m,tmpfs-mode=1770
--mount source=data,target=/v,volume-nocopy,volume-label=a=b,volume-label=c,volume-driver=d,volume-opt=o=1,volume-subpath=s
--mount '"type=volume","source=data","volume-opt=o=a=b,c",target=/v'
--limit-cpu 0.5 --limit-memory 512m --limit-pids 100 --reserve-cpu 1/4 --reserve-memory 1.5GiB
--limit-memory 1gb --reserve-memory 5000000
--generic-resource gpu=2 --generic-resource ssd=1
--constraint node.role==worker --constraint node.labels.a!=b --placement-pref spread=node.labels.zone --replicas-max-per-node 2
--restart-condition none
--restart-delay 1m --restart-max-attempts 3 --restart-window 2m
--restart-max-attempts 0
--update-delay 10s
--update-parallelism 0 --update-max-failure-ratio 0.25 --update-order start-first --update-monitor 1m --update-failure-action rollback
--update-parallelism 3
--rollback-parallelism 0 --rollback-delay 1500ms --rollback-max-failure-ratio .5 --rollback-order start-first --rollback-monitor 20s --rollback-failure-action continue
--mode global
--mode replicated-job --replicas 5 --max-concurrent 2
--mode replicated-job --replicas 5
--mode global-job
--publish 8080:80
-p 80
-p 8080:80/udp -p 53:53/sctp
-p published=8080,target=80,protocol=udp,mode=host
--publish mode=host,target=80
-p 8000-8002:9000-9002
--publish 7000-7001:70
--health-cmd "curl localhost" --health-interval 5s --health-timeout 2s --health-retries 3 --health-start-period 1m --health-start-interval 1s
--health-interval 5s
--no-healthcheck
--log-driver json-file --log-opt max-size=10m --log-opt max-file=3
--log-driver none
--ulimit nofile=1024:2048 --ulimit nproc=100 --ulimit core=-1
--cap-add net_admin --cap-add CAP_SYS_TIME --cap-drop all
--cap-add ALL --cap-drop NET_RAW
--cap-add chown --cap-drop chown
--sysctl net.core.somaxconn=1024 --sysctl net.ipv4.ip_forward=1
--dns 8.8.8.8 --dns ::1 --dns-search example.com --dns-search . --dns-option ndots:1
--host db:10.0.0.5 --host gw=192.168.0.1
--endpoint-mode vip
--endpoint-mode DNSRR
--network back9
--network nb10bbbbbbbbbbbbbbbbbbbbb --network na9aaaaaaaaaaaaaaaaaaaaaa
--network name=Back9,alias=db,alias=Store,driver-opt=k=v --network '"name=back10", alias = x'
-p 8080:80 -p 8443:443/tcp -p target=53,published=5353,protocol=udp
-p mode=ingress,target=80
--oom-score-adj -500
--oom-score-adj=5 --quiet
""".strip().splitlines()
UPDATE = """
--replicas 7
--image nginx:2
--image nginx
--args "one 'two three'"
--entrypoint ""
--env-add A=9 --env-add NEW=1 --env-rm B
--label-add x=1 --label-rm a
--container-label-add y=1 --container-label-rm c
--force
--mount-add type=volume,source=v2,target=/v
--mount-add type=tmpfs,target=/t --mount-rm /v
--publish-add 9000:90 --publish-rm 80
--publish-rm target=80,mode=host
--publish-add 8080:80
--constraint-add node.role==worker --constraint-rm node.labels.a==b
--placement-pref-add spread=node.labels.rack --placement-pref-rm spread=node.labels.zone
--group-add zz --group-rm wheel
--generic-resource-add gpu=5 --generic-resource-add fpga=1
--generic-resource-rm gpu
--dns-add 1.1.1.1 --dns-rm 8.8.8.8 --dns-search-add b.com --dns-option-add x
--host-add new:10.1.1.1 --host-rm db
--host-rm db:10.0.0.9
--ulimit-add nofile=5 --ulimit-rm core
--sysctl-add net.ipv4.ip_forward=1 --sysctl-rm net.core.somaxconn
--cap-add SYS_TIME --cap-drop NET_ADMIN
--cap-add NET_RAW
--cap-add RESET --cap-drop chown
--hostname "" --user "" --tty=false --read-only --init
--limit-cpu 0 --limit-memory 1g
--reserve-memory 0
--restart-delay 0s
--restart-condition any
--update-parallelism 0
--update-order start-first --rollback-delay 1s
--health-interval 9s --health-retries 0
--health-cmd ""
--no-healthcheck
--log-driver syslog --log-opt a=b
--replicas-max-per-node 0
--stop-grace-period 5s --stop-signal SIGINT --workdir /x
--endpoint-mode vip
--endpoint-mode dnsrr
--network-add back9
--network-add name=back9,alias=db --network-rm back10
--network-rm nb10bbbbbbbbbbbbbbbbbbbbb
--network-rm back9 --network-add back9
--publish-add 9000-9002:90-92 --publish-add target=53,published=5353,protocol=udp
--publish-rm 80/udp --publish-rm target=80,published=1
--publish-rm 79-81
--publish-rm 8079-8080:79-80
--env-rm A=1 --label-rm a=1 --container-label-rm c=d
--env-rm A --env-add A=2 --label-rm a --label-add a=2 --container-label-rm c --container-label-add c=e
--env-add UNSET_HERE --env-add B=3 --env-add B=4
--sysctl-rm net.core.somaxconn=5 --ulimit-rm core=1
--sysctl-rm net.core.somaxconn --sysctl-add net.core.somaxconn=2
--ulimit-rm core --ulimit-add core=2
--host-add db:10.0.0.1 --host-add other:10.0.0.9 --host-add db:10.0.0.5
--host-rm db --host-add db:10.0.0.1
--host-rm db=10.0.0.5
--group-add wheel --constraint-add node.labels.a==b --placement-pref-add spread=node.labels.zone
--group-add g --group-rm g --constraint-add node.id==x --constraint-rm node.id==x --dns-add 1.1.1.1 --dns-rm 1.1.1.1
--constraint-rm "node.labels.a == b" --mount-rm data
--mount-rm /v --mount-add type=volume,source=v2,target=/v
--publish-add 9090:80
--cap-drop NET_ADMIN --cap-add NET_RAW --cap-add KILL --cap-drop KILL
--with-registry-auth
--oom-score-adj 0
""".strip().splitlines()
FULL: dict[str, Any] = {
    "Name": "web",
    "Labels": {"a": "1", "b": "2"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "nginx:1", "Labels": {"c": "d"}, "Args": ["x"], "Command": ["sh"], "Hostname": "h",
            "Env": ["A=1", "B=2"], "User": "u", "Groups": ["wheel"], "TTY": True, "Init": False,
            "Mounts": [{"Type": "volume", "Source": "data", "Target": "/v"}],
            "Healthcheck": {"Test": ["CMD-SHELL", "x"], "Interval": 5000000000, "Retries": 2},
            "Hosts": ["10.0.0.5 db", "10.0.0.9 db other"],
            "DNSConfig": {"Nameservers": ["8.8.8.8"], "Search": ["a.com"]}, "Isolation": "default",
            "Sysctls": {"net.core.somaxconn": "1"}, "CapabilityAdd": ["CAP_NET_ADMIN"],
            "CapabilityDrop": ["CAP_NET_RAW"],
            "Ulimits": [{"Name": "core", "Hard": 1, "Soft": 1}], "OomScoreAdj": 7,
        },
        "Resources": {
            "Limits": {"NanoCPUs": 500000000, "Pids": 9},
            "Reservations": {"MemoryBytes": 5000000,
                             "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]},
        },
        "Placement": {"Constraints": ["node.labels.a==b"], "MaxReplicas": 3,
                      "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
        "Networks": [{"Target": NET_B, "Aliases": ["db"]}],
        "ForceUpdate": 4, "Runtime": "container",
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "RollbackConfig": {"Parallelism": 2, "MaxFailureRatio": 0, "Order": "stop-first"},
    "EndpointSpec": {"Mode": "vip", "Ports": [
        {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"},
        {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8081, "PublishMode": "host"}]},
}  # fmt: skip
UNORDERED_FIELDS = {"Env", "Ports", "GenericResources", "Ulimits"}
POINTERS = {"Init", "Replicas", "MaxAttempts", "Delay", "Window", "StopGracePeriod", "Parallelism"}


def normalize_spec(value: Any, key: str = "") -> Any:
    """Normalize a spec as a server would read it.

    Absent, null and zero are equivalent except for pointers. Order matters only where it does to Docker.
    """
    if isinstance(value, dict):
        inner = {name: normalize_spec(item, name) for name, item in value.items()}
        kept = key == "Mode"  # an empty Global or Replicated object selects the mode
        return {
            name: item
            for name, item in inner.items()
            if kept or name in POINTERS or item not in (None, 0, "", [], {})
        }
    if isinstance(value, list):
        items = [normalize_spec(item) for item in value]
        return sorted(items, key=repr) if key in UNORDERED_FIELDS else items
    return value
