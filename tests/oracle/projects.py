"""Hypothesis strategies for small Compose projects, one for each seed.

Of swarmpy they use only its table of keys. Every project is one that Compose runs. The variable `SETTING` of
.env changes during its life, and so does the file `release`, which builds copy.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import hypothesis
import yaml
from hypothesis import strategies as st
from hypothesis.internal.conjecture import providers

from swarmpy.compose.keys import TABLE
from tests.oracle import images

Json = dict[str, Any]
NAMES = ("alpha", "beta", "gamma")
RESOLVER = "192.0.2.53"
"""The DNS server that each lab has for the key `dns`."""
DISTINCT_SEEDS = 1000
"""Seeds get ports and subnets of their own, unless they are a multiple of this apart."""
_DOCKERFILE = "FROM {image} AS final\nARG FLAVOUR={name}\nENV FLAVOUR=$FLAVOUR\nCOPY release /version\n"
"""No two builds share a step, or the builder could take either's result from its cache the next time."""
FILES = {
    ".env": "SETTING=one\nTOKEN=s3cret\nCOMPOSE_PROFILES=chosen\n",
    "release": "build-1\n",
    "plain.env": "A=file\nQUOTED='a b' # comment\nexport FROM_FILE=${SETTING}\n",
    "raw.env": 'RAW="kept" $TOKEN\n',
    "labels.env": "from.file=1\n",
    "password.txt": "from a file\n",
    "app.conf": "a setting\n",
    "static/index.html": "a page\n",
    "static/css/site.css": "a style\n",
    "uploads/.keep": "",
    "device/.keep": "",
    "parts/part/inside": "a part\n",
}


@dataclass(frozen=True)
class Project:
    seed: int
    services: dict[str, Json]
    """Each service's keys, before they were spread over files."""
    roles: dict[str, str]
    """`server`, `worker` or `step`, as in app.sh."""
    victim: str
    """The service that crashes."""
    published: tuple[int, ...]
    documents: dict[str, Json]
    """The Compose files by name."""

    @property
    def name(self) -> str:
        return f"p{self.seed}"

    @property
    def selected(self) -> list[str]:
        """The files that the command line names."""
        return [name for name in ("compose.yaml", "production.yaml") if name in self.documents]

    def files(self) -> dict[str, str]:
        """Return the content of the project's folder."""
        found = {name: yaml.safe_dump(json.loads(json.dumps(one))) for name, one in self.documents.items()}
        for name, service in self.services.items():
            if file := service.get("build", {}).get("dockerfile"):
                base = images.name(file.split(".")[1], "fixed")
                found[file] = _DOCKERFILE.format(image=base, name=f"{self.name}-{name}")
        return FILES | found

    def write(self, folder: Path, changes: dict[str, str] | None = None) -> None:
        """Write the project's files, or only the changed ones."""
        for name, text in (changes or self.files()).items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)


def one_of(*choices: Any) -> st.SearchStrategy[Any]:
    """One of the values, or a value of one of the strategies."""
    return st.sampled_from(choices).flatmap(_strategy)


def some(*choices: Any) -> st.SearchStrategy[list[Any]]:
    indexes = st.lists(st.sampled_from(range(len(choices))), min_size=1, max_size=3, unique=True)
    return indexes.flatmap(lambda chosen: st.tuples(*(_strategy(choices[i]) for i in chosen))).map(list)


def mapping(required: Json | None = None, /, **optional: Any) -> st.SearchStrategy[Json]:
    return st.fixed_dictionaries(
        {key: _strategy(value) for key, value in (required or {}).items()},
        optional={key: _strategy(value) for key, value in optional.items()},
    )


def _strategy(value: Any) -> st.SearchStrategy[Any]:
    return value if isinstance(value, st.SearchStrategy) else st.just(value)


def _chance(draw: st.DrawFn, one_in: int) -> bool:
    return draw(st.sampled_from(range(one_in))) == one_in - 1


def _hook(file: str) -> st.SearchStrategy[list[Json]]:
    script = f"echo $$(id -u) $$PWD $$HOOK $$(grep CapEff /proc/self/status) >>/dev/shm/{file}"
    options = {"user": "7", "working_dir": "/tmp", "environment": {"HOOK": "set"}, "privileged": True}
    return some(mapping({"command": ["sh", "-c", script]}, **options))


def _references(*sources: str, target: str) -> st.SearchStrategy[list[Any]]:
    def long(source: str) -> st.SearchStrategy[Json]:
        return mapping({"source": source}, target=f"{target}-{source}", uid="7", gid="8", mode=0o440)

    return some(*(one_of(source, long(source)) for source in sources))


_WORDS = some("serve", "'a b'", '"c d"', "e\\ f", "#g", "--x=${SETTING}", "$$HOME", "''", "*", "é")
_PROGRAM = one_of(
    _WORDS.map(lambda words: " ".join(["/app", *words])), _WORDS.map(lambda words: ["/app", *words])
)
_TEXT = one_of("${SETTING}", "x-${SETTING:-d}", "${UNSET:-d}", "a b", "$$A", "", 1, 1.5, "a\nb", "{{.Name}}")
_CHECK = mapping(
    {
        "test": one_of("echo shell >/dev/shm/check", ["CMD", "sh", "-c", "echo exec >/dev/shm/check"]),
        "start_period": "1m",
        "start_interval": "1s",
    },
    interval="5m",
    timeout="1m",
    retries=5,
)
_MOUNTS = some(
    one_of(
        "data:/mnt/data",
        "data:/mnt/data:ro",
        mapping({"type": "volume", "source": "data", "target": "/mnt/data"}, volume={"nocopy": True}),
    ),
    one_of("cache:/mnt/cache", {"type": "volume", "source": "cache", "target": "/mnt/cache/"}),
    "/mnt/anonymous",
    one_of(
        "./static:/mnt/static:ro",
        mapping(
            {"type": "bind", "source": "./static", "target": "/mnt/static", "read_only": True},
            bind=mapping(propagation="rprivate", recursive="disabled"),
        ),
    ),
    "./app.conf:/mnt/app.conf:ro",
    one_of(
        "./uploads:/mnt/uploads",
        "./created:/mnt/uploads",
        {"type": "bind", "source": "./made", "target": "/mnt/uploads", "bind": {"create_host_path": True}},
    ),
    mapping({"type": "tmpfs", "target": "/mnt/memory"}, tmpfs=mapping(size="2m", mode=0o1770)),
    {"type": "volume", "source": "parts", "target": "/mnt/part", "volume": {"subpath": "part"}},
)
_DEPLOY = mapping(
    replicas=one_of(1, 2),
    labels={"tier": "back"},
    resources=mapping(limits=mapping(cpus="0.75", memory="96m", pids=300)),
)

VALUES: dict[str, st.SearchStrategy[Any]] = {
    "cap_add": some("NET_ADMIN", "CAP_SYS_TIME", "chown", "ALL"),
    "cap_drop": some("ALL", "NET_RAW", "CHOWN"),
    "cgroup": one_of("host", "private"),
    "command": one_of(_PROGRAM, _PROGRAM, []),
    "configs": _references("settings", "settings-inline", "settings-variable", target="/settings"),
    "cpu_period": one_of(50_000, 100_000),
    "cpu_quota": one_of(50_000, 150_000),
    "cpu_shares": one_of(512, 2048),
    "cpus": one_of(0.5, "1.5"),
    "deploy": _DEPLOY,
    "device_cgroup_rules": some("c 1:7 r", "b 7:* rm"),
    "devices": one_of(
        ["/dev/zero:/dev/extra"], [{"source": "/dev/null", "target": "/dev/extra", "permissions": "r"}]
    ),
    "dns": one_of(RESOLVER, [RESOLVER]),
    "dns_opt": some("ndots:2", "attempts:3"),
    "dns_search": one_of("a.test", ["b.test", "a.test"]),
    "domainname": one_of("example.test"),
    "entrypoint": one_of(_PROGRAM, [], ""),
    "env_file": one_of(
        "plain.env",
        some("plain.env", {"path": "raw.env", "format": "raw"}, {"path": "absent.env", "required": False}),
    ),
    "environment": mapping({"A": _TEXT}, BOTH=one_of(_TEXT, None), TOKEN=None, UNSET=None),
    "extra_hosts": one_of(["pinned:127.0.0.1"], ["pinned=::1"], {"pinned": "host-gateway"}),
    "group_add": some("nogroup", "77", 78),
    "healthcheck": one_of(_CHECK, _CHECK, {"disable": True}, {"test": ["NONE"]}),
    "init": st.booleans(),
    "ipc": one_of("host", "private", "shareable"),
    "isolation": one_of("default"),
    "label_file": one_of("labels.env"),
    "labels": one_of({"a": "${SETTING}"}, ["b=c"]),
    "logging": mapping({"driver": "json-file"}, options={"max-size": "5m"}),
    "mem_limit": one_of("64m", 100_663_296),
    "mem_reservation": one_of("16m"),
    "mem_swappiness": one_of(0, 10),
    "memswap_limit": one_of("128m", -1),
    "oom_score_adj": one_of(100, 500),
    "pid": one_of("host"),
    "pids_limit": one_of(200, -1),
    "platform": one_of(f"linux/{images.ARCHITECTURE}"),
    "post_start": _hook("hook"),
    "pre_stop": _hook("farewell"),
    "privileged": st.booleans(),
    "profiles": one_of(["chosen"], ["chosen", "other"]),
    "read_only": st.booleans(),
    "runtime": one_of("runc"),
    "scale": one_of(1, 2),
    "secrets": _references("password", "token", target="renamed"),
    "security_opt": some(
        one_of("no-new-privileges", "no-new-privileges:true"), "seccomp=unconfined", "label:disable"
    ),
    "shm_size": one_of("16m", 134_217_728),
    "stdin_open": st.booleans(),
    "stop_grace_period": one_of("20s", "1m30s"),
    "stop_signal": one_of("SIGHUP", "SIGTERM"),
    "sysctls": one_of({"net.core.somaxconn": 777}, ["kernel.msgmax=9000"]),
    "tmpfs": one_of("/mnt/tmp", some("/mnt/tmp:size=1m,mode=755", "/mnt/run:exec,uid=7", "/mnt/fixed:ro")),
    "tty": st.booleans(),
    "ulimits": mapping({"nofile": one_of(512, {"soft": 256, "hard": 1024})}, core=0),
    "user": one_of("1000", "1000:2000", "nobody", "root", "nobody:root"),
    "userns_mode": one_of("host"),
    "uts": one_of("host"),
    "volumes": _MOUNTS,
    "working_dir": one_of("/tmp", "/scratch"),
}
"""The values of the service keys that refer to no other service."""
_SHARING_PERIOD = 8
"""In one project of so many, all services and replicas write to one volume."""
_OFTEN = ("command", "environment", "volumes")
_DEFINITIONS = {
    "volumes": {
        "data": one_of(None, {"labels": {"a": "b"}}, {"driver": "local"}),
        "cache": one_of(
            None,
            {"name": "${COMPOSE_PROJECT_NAME}-named"},
            {"driver": "local", "driver_opts": {"type": "none", "device": "./device", "o": "bind"}},
        ),
        "parts": st.just({"driver_opts": {"type": "none", "device": "${PWD}/parts", "o": "bind"}}),
        "rows": st.none(),
    },
    "secrets": {
        "password": mapping(
            {"file": "./password.txt"}, name="${COMPOSE_PROJECT_NAME}-word", labels={"a": "b"}
        ),
        "token": mapping({"environment": "TOKEN"}),
    },
    "configs": {
        "settings": mapping({"file": "./app.conf"}, name="${COMPOSE_PROJECT_NAME}-conf", labels={"a": "b"}),
        "settings-inline": mapping({"content": "setting=${SETTING}\n"}),
        "settings-variable": mapping({"environment": "TOKEN"}),
    },
}


def port_of(seed: int, service: str) -> int:
    """Return the port that a service listens on. It publishes that number plus 4."""
    return 20_000 + seed % DISTINCT_SEEDS * 8 + NAMES.index(service)


def _subnet(seed: int) -> str:
    high, low = divmod(seed % DISTINCT_SEEDS, 250)
    return f"10.{128 + high}.{low}"


def replicas(service: Json) -> int:
    return service.get("scale") or service.get("deploy", {}).get("replicas", 1)


def _own_keys(draw: st.DrawFn, role: str) -> Json:
    applied = [key for key, entry in TABLE["services"].items() if entry.state == "applied" and key in VALUES]
    service = {key: draw(VALUES[key]) for key in applied if _chance(draw, 2 if key in _OFTEN else 7)}
    if role == "step":
        for key in ("deploy", "scale", "healthcheck", "post_start", "pre_stop"):
            service.pop(key, None)
        restart = draw(one_of(None, None, "no", "on-failure"))
    else:
        restart = draw(one_of(None, None, "always", "unless-stopped", "on-failure", "on-failure:3", "no"))
    if restart:
        service["restart"] = restart
    return json.loads(json.dumps(service))


def _image(draw: st.DrawFn, name: str, role: str) -> Json:
    kind = draw(one_of("plain", "wrapped", "stateful", "failing" if role == "worker" else "plain"))
    if _chance(draw, 7):
        required = {"context": ".", "dockerfile": f"{name}.{kind}.Dockerfile"}
        build = mapping(required, args={"FLAVOUR": "${SETTING}"}, target="final", labels=["a=b"])
        return {"build": draw(build)}
    if role == "server" and _chance(draw, 8):
        return {"image": images.DATABASE}
    use = draw(one_of("fixed", "moving", *images.USES))
    policy = {"pull_policy": images.USES[use]} if images.USES[use] else {}
    return {"image": images.name(kind, use), **policy}


def _depend(draw: st.DrawFn, service: Json, earlier: dict[str, Json], roles: dict[str, str]) -> None:
    """Add the keys that name earlier services. Nothing waits for a worker, which would take 30 s."""
    for name, other in earlier.items():
        if roles[name] == "worker" or _chance(draw, 3):
            continue
        condition = draw(one_of("started", "healthy"))
        if roles[name] == "step":
            condition = "completed_successfully"
        if condition == "healthy":
            other["healthcheck"] = draw(_CHECK)
        entry = mapping({"condition": f"service_{condition}"}, required=st.booleans(), restart=st.booleans())
        service.setdefault("depends_on", {})[name] = draw(entry)
        if condition == "started" and _chance(draw, 4):
            service.setdefault("links", []).append(f"{name}:linked-{name}")
        if condition == "started" and replicas(other) == 1 and _chance(draw, 4):
            service["volumes_from"] = [draw(one_of(name, f"{name}:ro"))]
            if "volumes" in other:  # the Engine cannot pass a tmpfs on, so Compose would fail
                other["volumes"] = [one for one in other["volumes"] if "/mnt/memory" not in str(one)]
    entries = service.get("depends_on", {}).values()
    if entries and all(entry == {"condition": "service_started"} for entry in entries):
        service["depends_on"] = list(service["depends_on"])


def _connect(draw: st.DrawFn, seed: int, name: str, services: dict[str, Json], roles: dict[str, str]) -> None:
    """Add the keys that give a service its networks, names and ports."""
    service = services[name]
    hosts = [key for key in service.get("depends_on", ()) if roles[key] == "server"]
    hosts = [key for key in hosts if "network_mode" not in services[key] and replicas(services[key]) == 1]
    if replicas(service) == 1 and _chance(draw, 4 if hosts else 10):
        service["network_mode"] = draw(one_of(*(f"service:{key}" for key in hosts * 4), "host", "none"))
        return
    if _chance(draw, 2):
        attachment = one_of(None, {"aliases": [f"{name}-alias"]})
        fixed = (
            {"ipv4_address": f"{_subnet(seed)}.{10 + NAMES.index(name)}"} if replicas(service) == 1 else None
        )
        chosen = draw(some("default", "default", "front", "back", "fixed"))
        service["networks"] = {key: fixed if key == "fixed" else draw(attachment) for key in chosen}
    if _chance(draw, 5):
        service["hostname"] = f"{name}-host"
    if replicas(service) == 1 and _chance(draw, 4):
        service["container_name"] = f"p{seed}-{name}-named"
    port = port_of(seed, name)
    if _chance(draw, 6):
        service["expose"] = [port]
    is_internal = list(service.get("networks", ())) == ["back"]
    is_database = service.get("image") == images.DATABASE
    if (
        roles[name] == "server"
        and replicas(service) == 1
        and not (is_internal or is_database)
        and _chance(draw, 3)
    ):
        long = mapping(
            {"target": port, "published": str(port + 4)}, protocol="tcp", mode="host", host_ip="0.0.0.0"
        )
        service["ports"] = [draw(one_of(f"{port + 4}:{port}", f"127.0.0.1:{port + 4}:{port}", long))]


def _drop_conflicts(service: Json) -> None:
    """Remove the keys that Compose or the Engine refuses beside others, or with which nothing would run."""

    def drop(keys: str) -> None:
        for key in keys.split():
            service.pop(key, None)

    limits = service.get("deploy", {}).get("resources", {}).get("limits", {})
    if "resources" in service.get("deploy", {}):
        drop("cpus mem_limit pids_limit mem_reservation")
    if "cpus" in service or "cpus" in limits:
        drop("cpu_quota cpu_period")
    if "mem_limit" not in service and "memory" not in limits:
        drop("memswap_limit")
    if "network_mode" in service:
        drop("links sysctls")
    if service.get("network_mode", "").startswith("service:"):
        drop("dns dns_opt dns_search extra_hosts domainname")
    if "uts" in service:
        drop("hostname domainname")
    if service.keys() & {"healthcheck", "post_start", "pre_stop", "shm_size", "sysctls"}:
        drop("ipc")  # their files are in /dev/shm
    if service.get("read_only"):
        drop("secrets configs")  # Compose copies most of them into the container
    if service.keys() & {"secrets", "configs"} and service.get("user") not in ("root", "nobody"):
        drop("user")  # the Engine copies files for no other
    if not service.get("entrypoint", True) and not service.get("command"):
        service["command"] = "/app alone"


def _questions(seed: int, name: str, services: dict[str, Json], roles: dict[str, str]) -> list[str]:
    """Return what a service connects to: every name that a server may have, whether or not it can reach it."""
    asker = services[name]
    found = []
    for key, other in services.items():
        names = []
        if roles[key] == "server":
            names = [key, other.get("container_name", f"p{seed}-{key}-1"), other.get("hostname")]
        for network, attachment in other.get("networks", {"default": None}).items():
            if names and attachment and network in asker.get("networks", ["default"]):
                names += [*attachment.get("aliases", ()), attachment.get("ipv4_address")]
        if f"{key}:linked-{key}" in asker.get("links", ()):
            names.append(f"linked-{key}")
        if asker.get("network_mode") == f"service:{key}":
            names.append("localhost")
        found += [f"{one}:{port_of(seed, key)}" for one in dict.fromkeys(names) if one]
    if "extra_hosts" in asker:
        found.append(f"pinned:{port_of(seed, name)}")
    if "dns" in asker:
        found += [f"{one}:{port_of(seed, name)}" for one in ("outside.a.test", "outside")]
    return found


def _definitions(draw: st.DrawFn, seed: int, services: dict[str, Json]) -> Json:
    """Return the top-level definitions of what the services use."""
    prefix = _subnet(seed)
    pool = mapping({"subnet": f"{prefix}.0/24", "ip_range": f"{prefix}.128/25"}, gateway=f"{prefix}.1")
    networks = {
        "front": mapping(driver="bridge", name=f"p{seed}-outer", labels={"a": "b"}, attachable=True),
        "back": st.just({"internal": True}),
        "fixed": mapping({"ipam": mapping({"config": some(pool)}, driver="default")}),
    }
    found: Json = {}
    for section, choices in (_DEFINITIONS | {"networks": networks}).items():
        entries = [entry for service in services.values() for entry in service.get(section, ())]
        used = {one.get("source") if isinstance(one, dict) else one.partition(":")[0] for one in entries}
        if chosen := {name: draw(choice) for name, choice in choices.items() if name in used}:
            found[section] = chosen
    # Such a volume is emptied whenever no container has it, which among several is a matter of timing.
    if (
        "cache" in found.get("volumes", ())
        and sum(map(replicas, services.values())) == 1
        and _chance(draw, 2)
    ):
        found["volumes"]["cache"] = {"driver_opts": {"type": "tmpfs", "device": "tmpfs", "o": "size=3m"}}
    return found


def _spread(draw: st.DrawFn, services: dict[str, Json], definitions: Json) -> dict[str, Json]:
    """Return the Compose files: one, or two that an override, `extends` or `include` joins."""
    whole = {"services": services, **definitions}
    layout = draw(one_of("single", "single", "named", "override", "extends", "include"))
    if layout == "include" and "settings-variable" in definitions.get("configs", ()):
        layout = "single"  # Compose refuses an included config that has `environment`
    if layout == "single":
        return {"compose.yaml": whole}
    if layout == "named":
        return {"compose.yaml": {"name": "another", **whole}}
    if layout == "include":
        entry = one_of("part.yaml", mapping({"path": "part.yaml"}, env_file=".env", project_directory="."))
        return {"compose.yaml": {"include": [draw(entry)]}, "part.yaml": whole}
    moved = {
        name: {key: value for key, value in service.items() if key in VALUES and _chance(draw, 2)}
        for name, service in services.items()
    }
    rest = {name: {key: one[key] for key in one if key not in moved[name]} for name, one in services.items()}
    if layout == "override":
        return {"compose.yaml": whole | {"services": rest}, "production.yaml": {"services": moved}}
    for name, service in rest.items():
        service["extends"] = {"file": "common.yaml", "service": name}
    return {"compose.yaml": whole | {"services": rest}, "common.yaml": {"services": moved}}


@st.composite
def projects(draw: st.DrawFn, seed: int) -> Project:
    names = NAMES[: draw(one_of(1, 1, 2, 2, 2, 3))]
    roles = {name: draw(one_of("server", "server", "step", "step", "worker")) for name in names[:-1]}
    roles[names[-1]] = draw(one_of("server", "server", "worker"))
    services: dict[str, Json] = {}
    for name in names:
        service = _own_keys(draw, roles[name]) | _image(draw, name, roles[name])
        if service.get("image") == images.DATABASE:
            service |= {"volumes": ["rows:/var/lib/postgresql/data"], "deploy": {}, "scale": 1}
        elif seed % _SHARING_PERIOD == _SHARING_PERIOD - 2:
            others = [one for one in service.get("volumes", ()) if "/mnt/data" not in str(one)]
            service["volumes"] = ["data:/mnt/data", *others]
            if name == names[-1]:
                service["scale"] = 2
        if "scale" in service:
            service.pop("deploy", None)
        _depend(draw, service, services, roles)
        services[name] = service
        _connect(draw, seed, name, services, roles)
    for service in services.values():
        _drop_conflicts(service)
    for name, service in services.items():
        if "settings-inline" in str(service.get("configs")):
            service["labels"] = {"content": "${REVISION:-1}"}  # by which allowed.py has Compose replace it
        service["environment"] = service.get("environment", {}) | {
            "ORACLE": f"{name} {roles[name]} {port_of(seed, name)}",
            "ASK": " ".join(_questions(seed, name, services, roles)),
        }
    victim = draw(st.sampled_from([name for name in names if roles[name] != "step"]))
    published = tuple(port_of(seed, name) + 4 for name in names if "ports" in services[name])
    documents = _spread(draw, services, _definitions(draw, seed, services))
    return Project(seed, services, roles, victim, published, documents)


def generate(seed: int) -> Project:
    """Return the project of a seed. It is Hypothesis's second example, because the first is always the simplest."""
    drawn = []

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=2,
        phases=[hypothesis.Phase.generate],
        database=None,
        deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(projects(seed))
    def collect(project: Project) -> None:
        drawn.append(project)

    # Hypothesis would mix in literals of the modules that happen to be imported.
    with mock.patch.object(providers, "_get_local_constants", providers.Constants):
        collect()
    return drawn[-1]
