"""The limits of the Engine, runc and the kernel, applied to a spec as the nodes would expand it.

Unlike the rules in `runnable`, these came after services were first stored. So a problem that the stored spec
already has is a warning, and the service can still be scaled, rolled back and repaired.
"""

import json
import posixpath
import re
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath

from msgspec.structs import replace

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Service
from swarmpy.model.specs import ContainerSpec, Mount, Resources, ServiceSpec, TaskTemplate
from swarmpy.model.syntax.tmpfs import TMPFS_OPTION
from swarmpy.plan import constraints, template
from swarmpy.plan.admission import runnable, validate
from swarmpy.plan.orchestrator.modes.registry import MODES
from swarmpy.state.cluster_state import ClusterState

MIN_MEMORY_LIMIT = 6 << 20
MAX_PIDS = 1 << 22
MAX_NANO_CPUS = ((1 << 44) - 1) * 10_000
"""The kernel's highest CPU quota, in the default period."""
MAX_OPEN_FILES = 2_147_483_584
"""The highest value that fs.nr_open can have."""
MAX_ARGUMENT_BYTES = (128 << 10) - 1
"""The kernel's limit for one argument or environment variable, with 4 KiB pages."""
MAX_NAME_BYTES, MAX_PATH_BYTES = 255, 4095
MAX_SAMPLED_NODES = 8
"""Templates are expanded for this many nodes, because the leader does nothing else meanwhile."""

_NAMESPACED_SYSCTL = re.compile(
    r"(?:net|user|fs\.mqueue)\..+|kernel\.(?:domainname|sem|msgm(?:ax|nb|ni)|shm(?:all|max|mni|_rmid_forced))"
)
_PROC_FILES = re.compile(
    r"/proc(?:/(?:(?:cpu|mem|slab)info|diskstats|loadavg|stat|swaps|uptime|net/dev"
    r"|sys/kernel/ns_last_pid|sys/crypto/fips_enabled))?"
)
"""Where runc allows a bind mount in /proc."""
_ENGINE_FILES = ("/etc/hostname", "/etc/hosts", "/etc/resolv.conf")
_SIZE = r"\+?[\d.]+(?:e\d+)? ?(?:[kmgtp]i?)?b?", "a size, such as 10m"
_LOG_VALUES = {
    "mode": ("|blocking|non-blocking", "blocking or non-blocking"),
    "max-buffer-size": _SIZE,
    "max-size": _SIZE,
    "max-file": (r"\+?\d+", "a number"),
    "compress": ("|[01tf]|true|false", "true or false"),
}
_LOG_OPTIONS = re.compile(r"tag|(?:env|labels)(?:-regex)?|cache-.+")
"""The other options of the drivers that write files."""


def check(state: ClusterState, old: Service | None, spec: ServiceSpec) -> None:
    """Raise InvalidArgument if the spec has a new problem that keeps it from running on any node."""
    if problems := _on_all_nodes(state, spec):
        known = _on_all_nodes(state, old.view) + _on_all_nodes(state, old.requested.view) if old else []
        for problem in problems:
            if problem not in known:
                raise InvalidArgument(problem)


def limit_warnings(state: ClusterState, _old: Service | None, new: Service) -> Iterator[str]:
    """Warn about the problems that `check` lets pass, and those of only some nodes or slots."""
    spec = new.view
    for mount in spec.task_template.container.mounts:
        if not mount.source:
            continue
        for problem in _creation_problems(mount):
            yield f"service {new.name}: volume {mount.source} cannot be created on any node: {problem}"
    if problems := _on_all_nodes(state, spec):
        yield from (f"service {new.name}: its tasks cannot start: {problem}" for problem in problems)
    elif template.has_templates(spec.task_template.container):
        for context in _contexts(state, spec, max(spec.replicas, 1)):
            for problem in _expanded_problems(spec.task_template, context):
                yield f"service {new.name}: some tasks cannot start on {context.node.hostname}: {problem}"
                return


def _on_all_nodes(state: ClusterState, spec: ServiceSpec) -> list[str]:
    """Return the problems of the spec as written, and those on the first node unless some node has none."""
    task = spec.task_template
    if not template.has_templates(task.container):
        return list(_problems(task))
    first = list[str]()
    for context in _contexts(state, spec, 1):
        if not (problems := _expanded_problems(task, context)):
            return list(_problems(task))
        first = first or problems
    return [*_problems(task), *first]


def _contexts(state: ClusterState, spec: ServiceSpec, slot: int) -> Iterator[template.TemplateContext]:
    """Yield a task's values on the eligible nodes with the shortest names, and on that with the longest."""
    wanted = spec.task_template.placement.constraints
    nodes = [
        template.NodeContext(node.id, node.hostname, node.description.os, node.description.architecture)
        for node in state.nodes
        if constraints.node_matches(wanted, node)
    ] or [template.NodeContext("n" * 25, "nn", architecture="x86_64")]
    nodes.sort(key=lambda node: (len(node.hostname), node.hostname))
    del nodes[MAX_SAMPLED_NODES - 1 : -1]
    for node in nodes:
        key = node.id if MODES[spec.mode.api_name].per_node else str(slot)
        task_id = "t" * 25
        name = f"{spec.name}.{key}.{task_id}"
        yield template.TemplateContext("s" * 25, spec.name, task_id, name, key, node, spec.labels)


def _expanded_problems(task: TaskTemplate, context: template.TemplateContext) -> list[str]:
    try:
        container = template.expand_container(task.container, context)
    except TemplateError:  # it may depend on the IDs, which are placeholders here
        return []
    if len(container.hostname.encode()) > runnable.MAX_HOSTNAME_LENGTH:
        return [
            f"the hostname {task.container.hostname[:200]!r} expands to more than the kernel's limit of "
            f"{runnable.MAX_HOSTNAME_LENGTH} characters: shorten it (each ID has 25, also in .Task.Name)"
        ]
    expanded = replace(task, container_spec=container)
    try:
        validate.check_mounts(container.mounts)
        runnable.check(replace(task, container_spec=replace(container, hostname="")))
    except InvalidArgument as error:
        return [f"once its templates are expanded: {error.message}"]
    written = set(_problems(task))
    return [f"once its templates are expanded: {one}" for one in _problems(expanded) if one not in written]


def _problems(task: TaskTemplate) -> Iterator[str]:
    container = task.container
    yield from _resource_problems(task.resources)
    yield from _process_problems(container)
    yield from _kernel_problems(container)
    yield from _path_problems(container)
    for mount in container.mounts:
        yield from (f"invalid mount at {mount.target[:200]}: {problem}" for problem in _mount_problems(mount))
    if task.log_driver is not None:
        yield from log_problems(task.log_driver.name, task.log_driver.options)


def _resource_problems(resources: Resources) -> Iterator[str]:
    limits = resources.limits
    if 0 < limits.memory_bytes < MIN_MEMORY_LIMIT:
        yield f"invalid memory limit {limits.memory_bytes}: the Engine needs at least 6MiB"
    if limits.memory_bytes + (resources.swap_bytes or 0) >= 1 << 63:
        yield "invalid memory swap: with the memory limit it exceeds 8 EiB; use -1 for unlimited"
    if limits.pids > MAX_PIDS:
        yield f"invalid pids limit {limits.pids}: the kernel allows at most {MAX_PIDS}; use 0 for unlimited"
    if limits.nano_cpus > MAX_NANO_CPUS:
        yield f"invalid cpu limit {limits.nano_cpus / 1e9:g}: it exceeds the kernel's; use 0 for unlimited"


def _process_problems(container: ContainerSpec) -> Iterator[str]:
    for text in (*container.command, *container.args, *container.env):
        if len(text.encode()) > MAX_ARGUMENT_BYTES and "{{" not in text:
            yield (
                f"the argument or variable {text.partition('=')[0][:24]!r} exceeds the kernel's limit of "
                "128 KiB: pass it as a config or a secret"
            )
    if len(container.command) > 1 and not container.command[0]:
        yield "the first word of the entrypoint is empty: name a program"
    for name in (*container.user.split(":"), *container.groups):
        if re.fullmatch("-0*[1-9][0-9]*", name):
            yield f"invalid user or group {name}: IDs must be from 0 to {runnable.MAX_UID}"
    for address, *names in map(str.split, filter(str.strip, container.hosts)):
        if "%" in address or any(":" in name for name in names):
            yield f"invalid host entry for {address}: the Engine accepts no zone, and no colon in a name"


def _kernel_problems(container: ContainerSpec) -> Iterator[str]:
    for name in container.sysctls:
        if not _NAMESPACED_SYSCTL.fullmatch(name.replace("/", ".")):
            remedy = (
                "use --hostname" if name == "kernel.hostname" else "set it on the nodes, in /etc/sysctl.d"
            )
            yield f"sysctl {name!r} cannot be set for one container: {remedy}"
    for ulimit in container.ulimits:
        if ulimit.name == "nofile" and not 0 <= ulimit.hard <= MAX_OPEN_FILES:
            yield "invalid ulimit nofile: it cannot be unlimited or exceed fs.nr_open; 1048576 is usual"
    if profile := container.privileges.seccomp.profile:
        try:
            json.loads(profile.decode(errors="replace")).keys()
        except ValueError, AttributeError, RecursionError:
            yield "invalid seccomp profile: it must be a JSON object; pass the file's content, not its name"


def _path_problems(container: ContainerSpec) -> Iterator[str]:
    """Check the paths in the container against the file system's limits and against each other."""
    mounted = {_clean(mount.target): mount.type or "volume" for mount in container.mounts}
    mounted |= {file.path: file.kind for file in container.files}
    files = {*_ENGINE_FILES, *(file.path for file in container.files)}
    places = [*mounted.items(), *([(_clean(container.dir), "working directory")] if container.dir else [])]
    for path, kind in places:
        if "{{" in path:
            continue
        subject = f"invalid {kind} path {path[:200]!r}"
        is_directory = kind not in ("bind", "secret", "config")
        if len(path.encode()) > MAX_PATH_BYTES or max(map(len, path.encode().split(b"/"))) > MAX_NAME_BYTES:
            yield f"{subject}: a path has at most {MAX_PATH_BYTES} bytes, and {MAX_NAME_BYTES} in each name"
        elif file := min(files & {*map(str, PurePosixPath(path).parents), is_directory and path}, default=""):
            yield f"{subject}: {file} is a file in the container; choose another path"
        elif (
            f"{path}/".startswith("/proc/")
            and kind not in ("tmpfs", "working directory")
            and (is_directory or not _PROC_FILES.fullmatch(path))
        ):
            yield f"{subject}: runc does not mount it in /proc; use a path such as /host/proc"


def _clean(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _mount_problems(mount: Mount) -> Iterator[str]:
    kind = mount.type or "volume"
    bind = mount.bind_options
    volume = mount.volume_options
    if kind != "bind" and bind is not None and bind != type(bind)():
        yield f"a {kind} takes no bind options; remove them"
    if kind == "bind" and volume is not None and volume != type(volume)():
        yield "a bind mount takes no volume options; remove them"
    if kind == "tmpfs" and mount.tmpfs_options is not None:
        for option in ",".join(map("=".join, mount.tmpfs_options.options)).split(","):
            if not TMPFS_OPTION.fullmatch(option):
                yield f"{option[:64]!r} is not a tmpfs option; use ones such as noexec, size=64m or uid=1000"
    if kind == "volume":
        yield from _volume_problems(mount)


def _volume_problems(mount: Mount) -> Iterator[str]:
    options = mount.volume_options
    subpath, driver = (options.subpath, options.driver_config) if options else ("", None)
    if subpath and (not mount.source or posixpath.normpath(subpath).split("/")[0] in ("", "..")):
        yield "a subpath needs a named volume, and must be a relative path within it"
    if driver is not None and driver.name not in ("", "local"):
        return
    if len(mount.source.encode()) > MAX_NAME_BYTES and "{{" not in mount.source:
        yield f"the volume's name is longer than {MAX_NAME_BYTES} characters; shorten it"
    if not mount.source:
        yield from _creation_problems(mount)


def _creation_problems(mount: Mount) -> Iterator[str]:
    """Yield the reasons why the local driver would refuse to create the mount's volume.

    The Engine reads the driver's options only if it has to create the volume.
    """
    driver = mount.volume_options.driver_config if mount.volume_options else None
    keys = set(driver.options if driver and driver.name in ("", "local") else ()) - {"size"}
    if unknown := keys - {"type", "device", "o"}:
        yield f"the local driver has no option {min(unknown)[:64]!r}; use type, device, o or size"
    elif keys and not keys >= {"type", "device"}:
        yield "the local driver needs the options type and device; for a directory, use type=none and o=bind"


def log_problems(driver: str, options: Mapping[str, str]) -> Iterator[str]:
    """Check the options of the drivers that write files. Others can be plugins, or change with the Engine."""
    if driver not in ("json-file", "local"):
        return
    for key, value in options.items():
        pattern, expected = _LOG_VALUES.get(key, (".*", ""))
        if not expected and not _LOG_OPTIONS.fullmatch(key):
            yield f"the log driver {driver} has no option {key[:64]!r}: try max-size or max-file"
        elif not re.fullmatch(pattern, value, re.IGNORECASE | re.DOTALL):
            yield f"invalid log option {key}={value[:64]}: it must be {expected}"
        elif driver == "json-file" and key in ("max-size", "max-file") and not re.search("[1-9]", value):
            yield f"invalid log option {key}={value[:64]}: it must be more than 0"
