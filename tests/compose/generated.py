"""Seeded Compose projects: many services, each of which sets one key in a base file and again on top of it."""

import json
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from tests.compose.samples import write

Draw = Callable[[Random], Any]
ENVIRON = {"SET": "value", "EMPTY": "", "HOME": "/home/user"}
DEFINITIONS = {
    "networks": {"front": {}, "back": {}},
    "volumes": {"data": {}, "cache": {}},
    "secrets": {"s1": {"file": "./secret"}, "s2": {"file": "./secret"}},
    "configs": {"c1": {"file": "./secret"}, "c2": {"file": "./secret"}},
}


def one_of(*choices: Any) -> Draw:
    """One of the values, or the result of one of the functions."""
    return lambda random: chosen(random) if callable(chosen := random.choice(choices)) else chosen


def list_of(*choices: Any) -> Draw:
    return lambda random: [one_of(item)(random) for item in random.sample(choices, random.randint(0, 2))]


def mapping(**fields: Draw) -> Draw:
    return lambda random: {key: draw(random) for key, draw in fields.items() if random.random() < 0.6}


def joined(*parts: str, separator: str = "") -> Draw:
    return lambda random: separator.join(random.choices(parts, k=random.randint(1, 4)))


_TEXT = joined(
    "a", " ", "$$", "$SET", "${SET}", "${EMPTY:-d}", "${EMPTY-d}", "${UNSET:-${SET}}", "${SET:+x}", "${SET:?a-b}",
    "${COMPOSE_PROJECT_NAME}", "é", "#", "=", ":", "'", "\\",
)  # fmt: skip
_COMMAND = one_of(
    joined("run", "-v", "'a b'", '"c d"', "e\\ f", "#g", "h#i", "&&", "j;", ">k", "'#|'", '"\\""', "''", "$$X", "$SET", separator=" "),
    joined("run", "'a b'", '"c\\\\d"', "'e\\f'", "--x=\"y z\"", "*", "~", "\n", "\t", separator=" "),
    joined("run", '"a\\nb"', "c\\t", "`d 'e'`", "$$(f | g)", "h\\&", "#i", separator=" "),
    list_of("run", "a b", "#", "$SET"),
)  # fmt: skip
_PAIRS = one_of(
    mapping(A=one_of(_TEXT, 1, True, None, ""), B=_TEXT),
    list_of(one_of("A=1", "A="), one_of("B=x=y", "B"), "SET", "C=$SET"),
)
_BOOLEAN = one_of(True, False)
_DURATION = one_of("1s", "1m30s", "500ms", "0s")
_ENV_LINE = one_of(
    "A=1", "A=2", "B=$A", "B=${A:-none}", 'C="q r"', "C='$A'", "D=v # c", "export E=1", "F=", "SET", "UNSET", "# c", "",
    'G="a\\nb"', 'H="two\nlines"', "I=a#b", "J= padded ", "  K=1", "L=$SET", "M=$$", "N=a\\nb",
)  # fmt: skip


def _env_file(random: Random) -> Any:
    name = write(f"{random.getrandbits(48):x}.env", "".join(f"{_ENV_LINE(random)}\n" for _ in range(3)))
    return name if random.random() < 0.4 else {"path": name}


def _references(first: str, second: str) -> Draw:
    return list_of(first, second, {"source": first, "target": "/a"}, {"source": second, "target": "/b"})


KEYS: dict[str, Draw] = {
    "cap_add": list_of("NET_ADMIN", "SYS_TIME", "chown"),
    "cap_drop": list_of("ALL", "NET_RAW"),
    "command": _COMMAND,
    "configs": _references("c1", "c2"),
    "cpu_quota": one_of(50000, 200000),
    "cpus": one_of(0.5, "1.5", 2),
    "deploy": mapping(
        replicas=one_of(0, 1, 3),
        labels=mapping(a=_TEXT),
        resources=mapping(limits=mapping(memory=one_of("64M", "1g"), cpus=one_of("0.5", "2"))),
        restart_policy=mapping(condition=one_of("none", "any"), delay=_DURATION),
    ),
    "dns": one_of("192.0.2.1", list_of("192.0.2.1", "192.0.2.2")),
    "dns_opt": list_of("ndots:2", "use-vc"),
    "dns_search": one_of("a.test", list_of("a.test", "b.test")),
    "entrypoint": _COMMAND,
    "env_file": list_of(_env_file, _env_file),
    "environment": _PAIRS,
    "extra_hosts": lambda random: [random.choice(["a:192.0.2.", "a=192.0.2.", "b:::"]) + str(random.randrange(256))],
    "group_add": lambda random: [str(random.getrandbits(30))],
    "healthcheck": mapping(
        test=one_of("true", ["CMD", "true"], ["NONE"]),
        interval=_DURATION,
        retries=one_of(0, 3),
        disable=_BOOLEAN,
    ),
    "hostname": one_of("h", "", "$SET", "{{.Name}}"),
    "init": _BOOLEAN,
    "labels": _PAIRS,
    "logging": mapping(driver=one_of("local", "syslog"), options=mapping(a=one_of("1"), b=one_of("2", "3"))),
    "mem_limit": one_of("64m", "1.5G", 67108864),
    "mem_reservation": one_of("32m", 8388608),
    "mem_swappiness": one_of(0, 10),
    "networks": one_of(
        list_of("front", "back"), mapping(front=one_of(None, mapping(aliases=list_of("x", "y"))))
    ),
    "pids_limit": one_of(10, -1),
    "ports": list_of(
        "80", "80:80", "80:81", "80:80/udp", "127.0.0.1:80:80", "90-91:90-91", "92-93:80", {"target": 80, "published": "81"}
    ),
    "privileged": _BOOLEAN,
    "read_only": _BOOLEAN,
    "restart": one_of("no", "always", "on-failure:2", "unless-stopped"),
    "scale": one_of(0, 1, 2),
    "secrets": _references("s1", "s2"),
    "security_opt": lambda random: [f"label=level:s{random.getrandbits(32)}"],
    "shm_size": one_of("64m", 1024),
    "stop_grace_period": _DURATION,
    "sysctls": one_of(list_of("net.a=1", "net.b=2"), mapping(**{"net.a": one_of(0, "3")})),
    "tmpfs": one_of("/tmp", list_of("/tmp", "/run:size=1m,mode=755", "/x:exec")),
    "ulimits": mapping(nofile=one_of(5, {"soft": 1, "hard": 2}), nproc=one_of(7)),
    "user": one_of("1000", "a:b", ""),
    "volumes": list_of(
        "data:/d", "cache:/d:ro", "./x:/x", "../y:/x/", "~/z:/z:ro", "/anonymous", "data:/e:nocopy",
        {"type": "bind", "source": "./w", "target": "/w"}, {"type": "tmpfs", "target": "/d"},
    ),
    "working_dir": one_of("/a", "/$SET"),
}  # fmt: skip


def _definitions(random: Random, *, for_docker: bool) -> dict[str, Any]:
    """Settings for the top-level networks and volumes. Docker's CLI takes only the subnet of a pool."""
    labels = mapping(a=one_of("1", "2"), b=one_of("3"))
    pool = mapping(gateway=one_of("10.9.0.9"), ip_range=one_of("10.9.0.0/25"))(random)
    if for_docker:
        pool = {}
    network = mapping(
        internal=_BOOLEAN, labels=labels, ipam=one_of({"config": [{"subnet": "10.9.0.0/24", **pool}]})
    )
    options = mapping(o=one_of("bind", "bind,ro"), device=one_of("./d", "/d", "~/d"))
    volume = mapping(
        name=one_of(f"v{random.randrange(9)}"), labels=labels, driver=one_of("local"), driver_opts=options
    )
    return {
        "networks": {"front": network(random), "back": {}},
        "volumes": {"data": volume(random), "cache": {}},
    }


def _write_services(name: str, services: dict[str, Any], rest: dict[str, Any]) -> str:
    """Write each service on a line of its own."""
    lines = [f"  {key}: {json.dumps(body, ensure_ascii=False)}" for key, body in services.items()]
    lines += [f"{key}: {json.dumps(body)}" for key, body in rest.items()]
    return write(name, "\n".join(["services:", *lines, ""]))


def project(
    seed: int, layering: str, keys: Sequence[str], *, for_docker: bool = False
) -> tuple[list[str], dict[str, list[Any]]]:
    """Write a project. Returns its files, and the two definitions of each service.

    `layering` is "single", "override", "extends" or "include". Each of the `keys` is one key for both
    definitions, or two separated by a space.
    """
    random = Random(seed)
    write("secret", "x")
    cases = {
        f"s{number}": [{key: KEYS[key](random)} for key in (pair.split() * 2)[:2]]
        for number, pair in enumerate(keys)
    }
    base = {name: {"image": "i", **first} for name, (first, _) in cases.items()}
    top = {name: second for name, (_, second) in cases.items()}
    files = [_write_services("base.yaml", base, DEFINITIONS | _definitions(random, for_docker=for_docker))]
    if layering == "override":
        files.append(_write_services("top.yaml", top, _definitions(random, for_docker=for_docker)))
    elif layering == "include":
        files = [_write_services("top.yaml", top, {"include": files})]
    elif layering == "extends":
        top = {name: {"extends": {"file": "base.yaml", "service": name}, **top[name]} for name in top}
        files = [_write_services("top.yaml", top, DEFINITIONS)]
    return files, cases
