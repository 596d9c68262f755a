"""Turns a report of app.sh into facts that are the same wherever the same application runs.

Addresses, IDs and the host's paths are left out. A fact's name is its aspect, such as `variable HOME`.
"""

import re
from collections.abc import Iterator, Set

Facts = dict[str, str]
_STATUS = ("Uid", "Gid", "Groups", "Umask", "CapPrm", "CapEff", "CapBnd", "NoNewPrivs", "Seccomp")
_MOUNTS = ("/mnt/", "/state", "/dev/shm", "/var/lib/")
"""Secrets and configs count as files, however they get there."""
_SENT = ("/mnt/static", "/mnt/app.conf")
"""Read-only, so it is all the same to the application that a cluster may keep them in memory."""
_TMPFS = ("size=", "mode=", "uid=")
_CONTAINER_ID = re.compile(r"\b[0-9a-f]{12}\b")


def facts(report: str, node: str, namespaces: Set[str]) -> Facts:
    """Read a report from a container on `node`, whose own namespaces have names such as `pid:[4026531836]`."""
    _, *parts = re.split(r"\n?==> (.+) <==\n", report)
    sections = dict(zip(parts[::2], parts[1::2], strict=True))
    found: Facts = {}
    for name, text in sections.items():
        found.update(_section(re.sub(r"^/proc/\d+/", "", name), text.strip("\n"), namespaces))
    for aspect in ("variable HOSTNAME", "hostname"):
        if aspect in found:
            found[aspect] = _CONTAINER_ID.sub("ID", found[aspect]).replace(node, "NODE")
    quota, period = found.pop("limit cpu.cfs_quota_us", "-1"), found.pop("limit cpu.cfs_period_us", "1")
    quota, period = found.pop("limit cpu.max", f"{quota} {period}").split()
    found["limit cpus"] = "none" if quota in ("-1", "max") else str(int(quota) / int(period))
    for aspect, value in list(found.items()):
        if aspect.startswith("mount ") and "in memory" in value:
            found.pop(
                aspect.replace("mount", "file"), None
            )  # runc changes its mode when a container restarts
    own_name = sections["/proc/sys/kernel/hostname"].strip()
    return {aspect.replace(f"name {own_name}:", "name HOSTNAME:"): value for aspect, value in found.items()}


def _section(name: str, text: str, namespaces: Set[str]) -> Iterator[tuple[str, str]]:
    lines = text.splitlines()
    match name:
        case "command":
            yield name, text
        case "process":
            yield "is process 1", str(text == "1")
        case "/version":
            yield "image", text
        case "environ":
            for entry in filter(None, text.split("\0")):
                key, _, value = entry.partition("=")
                yield f"variable {key}", value
        case "status":
            fields = dict(line.split(":", 1) for line in lines)
            yield from ((f"process {key}", " ".join(fields[key].split())) for key in _STATUS)
        case "limits":
            yield from ((f"limit {line[:25].strip()}", " ".join(line[25:].split())) for line in lines[1:])
        case "mountinfo":
            yield from _mounts(lines)
        case "links":
            yield from _links(lines, namespaces)
        case "files":
            for line in lines:
                path, _, attributes = line.partition(" ")
                yield f"file {path}", attributes
        case "names":
            yield from map(_answer, filter(None, lines))
        case "/etc/resolv.conf":
            yield from _resolver(lines)
        case "/proc/sys/kernel/hostname":
            yield "hostname", text
        case _ if name.startswith(("/sys/", "/proc/", "oom")):
            yield f"limit {name.rpartition('/')[2]}", "; ".join(sorted(lines))
        case _:
            yield f"content {name}", text


def _resolver(lines: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the options in effect, and the search domains that are no network's name."""

    def words(key: str) -> list[str]:
        return [word for line in lines if line.startswith(key) for word in line.split()[1:]]

    options = dict(word.partition(":")[::2] for word in ["attempts:2", *words("options")])
    yield from ((f"resolver {key}", value) for key, value in options.items())
    yield "resolver search", " ".join(word for word in words("search") if "." in word)


def _mounts(lines: list[str]) -> Iterator[tuple[str, str]]:
    for line in lines:
        own, _, filesystem = line.partition(" - ")
        target, flags = own.split()[4:6]
        kind, _, options = filesystem.split()
        if target != "/" and not target.startswith(_MOUNTS):
            continue
        shown = [flag for flag in flags.split(",") if flag in ("ro", "noexec")]
        if kind == "tmpfs" and not target.startswith(_SENT):
            shown += ["in memory", *(option for option in options.split(",") if option.startswith(_TMPFS))]
        yield f"mount {target}", " ".join(shown) or "rw"


def _links(lines: list[str], namespaces: Set[str]) -> Iterator[tuple[str, str]]:
    for line in lines:
        path, _, target = line.replace("'", "").partition(" -> ")
        match path.split("/")[3:]:
            case ["cwd"]:
                yield "working directory", target
            case ["fd", "0"]:
                yield "standard input", re.sub(r"\d+", "N", target)
            case ["ns", kind]:
                yield f"namespace {kind}", "the node's" if target in namespaces else "its own"


def _answer(line: str) -> tuple[str, str]:
    address, _, reply = line.partition(" ")
    if "bad address" in reply:
        reply = "does not resolve"
    elif not reply or reply.startswith("nc:"):
        reply = "does not answer"
    return f"name {address}", reply
