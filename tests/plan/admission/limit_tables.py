"""Task templates on both sides of the limits of the Engine, runc and the kernel."""

from typing import Any

Json = dict[str, Any]


def container(**fields: Any) -> Json:
    return {"ContainerSpec": fields}


def mount(**fields: Any) -> Json:
    return container(Mounts=[{"Target": "/m", **fields}])


def tmpfs(*options: str) -> Json:
    return mount(Type="tmpfs", TmpfsOptions={"Options": [option.split("=") for option in options]})


def volume(**options: str) -> Json:
    return mount(VolumeOptions={"DriverConfig": {"Options": options}})


def limit(**fields: int) -> Json:
    return {"Resources": {"Limits": fields}}


def log(options: Json, driver: str = "json-file") -> Json:
    return {"LogDriver": {"Name": driver, "Options": options}}


REFUSED: list[tuple[Json, str]] = [
    (container(Hostname="{{.Task.Name}}-{{.Task.ID}}-{{.Service.ID}}"), "more than the kernel's limit of 64"),
    (container(Hostname="{{.Node.Hostname}}" + "x" * 63), "more than the kernel's limit of 64"),
    (mount(Target="{{.Service.Name}}"), "once its templates are expanded: invalid mount target 'web'"),
    (mount(Source="{{.Service.Name}}/a"), "invalid volume name 'web/a'"),
    (container(Env=["A=" + '{{printf "%09999d" 1}}' * 14]), "128 KiB"),
    (container(Sysctls={"vm.max_map_count": "262144"}), "set it on the nodes"),
    (container(Sysctls={"kernel.hostname": "a"}), "use --hostname"),
    (limit(MemoryBytes=(6 << 20) - 1), "at least 6MiB"),
    ({"Resources": {"Limits": {"MemoryBytes": 1 << 30}, "SwapBytes": 2**63 - 1}}, "invalid memory swap"),
    (limit(Pids=4194305), "at most 4194304"),
    (limit(NanoCPUs=175921860444170000), "invalid cpu limit"),
    (container(Ulimits=[{"Name": "nofile", "Soft": 1024, "Hard": -1}]), "cannot be unlimited"),
    (container(Env=["A=" + "x" * 131070]), "variable 'A' exceeds"),
    (container(Command=["", "true"]), "entrypoint is empty"),
    (container(User="0:-1"), "invalid user or group -1"),
    (container(Hosts=["192.0.2.1 a:b"]), "no colon"),
    (container(Dir="/" + "d" * 256), "255 in each name"),
    (container(Dir="/etc/hosts"), "/etc/hosts is a file"),
    (container(Privileges={"Seccomp": {"Mode": "custom", "Profile": "eA=="}}), "must be a JSON object"),
    (mount(Target="/etc/resolv.conf"), "is a file"),
    (mount(Target="/proc"), "does not mount it in /proc"),
    (mount(Type="bind", Source="/tmp", Target="/proc/x"), "does not mount it in /proc"),
    (mount(Source="v" * 256), "longer than 255"),
    (mount(BindOptions={"Propagation": "rprivate"}), "takes no bind options"),
    (mount(Type="bind", Source="/tmp", VolumeOptions={"NoCopy": True}), "takes no volume options"),
    *((tmpfs(option), "not a tmpfs option") for option in ("foo", "size=x", "uid=me", "mode=999")),
    (volume(path="/a"), "no option 'path'"),
    (volume(o="bind", device="/tmp"), "needs the options type and device"),
    (log({"max_size": "1m"}), "no option 'max_size'"),
    (log({"max-size": "ten"}, "local"), "must be a size"),
    (log({"max-file": "0"}), "more than 0"),
    (log({"mode": "async"}), "blocking or non-blocking"),
]
ADMITTED: list[Json] = [
    container(Hostname="{{.Node.Hostname}}" + "x" * 62),
    mount(Source="{{.Node.Hostname}}", Target="/{{.Task.Slot}}"),
    container(Sysctls={"kernel.shmall": "5000", "kernel.domainname": "a", "fs.mqueue.msg_max": "20"}),
    limit(MemoryBytes=32 << 20, Pids=4194304),
    container(Ulimits=[{"Name": "nofile", "Soft": 1024, "Hard": 1024}], Env=["A=" + "x" * 131069]),
    container(Dir="/" + "d" * 255, User="0:"),
    mount(Type="bind", Source="/proc/meminfo", Target="/proc/meminfo", VolumeOptions={}),
    mount(Type="bind", Source="/etc/hosts", Target="/etc/hosts", ReadOnly=True),
    mount(Source="v" * 255, BindOptions={}),
    tmpfs("exec", "size=10%", "nr_inodes=1k", "mode=1777", "uid=5", "noatime"),
    volume(type="tmpfs", device="tmpfs"),
    log({"max-size": "1.5 MiB", "max-file": "3", "compress": "True", "tag": "a", "mode": "non-blocking"}),
]
