"""Conversion of a service's mounts, secrets and configs to Compose."""

import json

from swarmpy.compose.export.definitions import Definitions
from swarmpy.compose.export.fields import Fields
from swarmpy.compose.export.source import Json, dig
from swarmpy.compose.export.values import Octal, compact, size
from swarmpy.compose.scope import omit_empty
from swarmpy.model.labels import NAMESPACE_LABEL


def mounts(container: Fields, definitions: Definitions) -> list[Json | str]:
    """Return the service's `volumes`."""
    result = []
    originals = container.peek("Mounts") or []
    for index, mount in enumerate(container.each("Mounts")):
        kind = mount.peek("Type") or "volume"
        source = mount.peek("Source") or ""
        if kind in ("volume", "tmpfs") or (kind == "bind" and source.startswith("/")):
            result.append(_shortened(_mount(mount, definitions)))
        else:
            for key in originals[index]:
                mount.take(key)
            container.note(f"Mounts[{index}]", f"left out, not supported: {json.dumps(originals[index])}")
    return result


def _mount(mount: Fields, definitions: Definitions) -> Json:
    kind = mount.take("Type") or "volume"
    source = mount.take("Source")
    options = {}
    if kind == "bind":
        options = omit_empty(propagation=mount.child("BindOptions").take("Propagation"))
    elif kind == "tmpfs":
        tmpfs = mount.child("TmpfsOptions")
        options = omit_empty(size=size(tmpfs.take("SizeBytes")), mode=Octal(tmpfs.take("Mode") or 0))
    elif source:
        volume = mount.child("VolumeOptions")
        options = omit_empty(nocopy=volume.take("NoCopy"), subpath=volume.take("Subpath"))
        source = definitions.define("volumes", source, _volume(volume))
    return omit_empty(
        type=kind,
        source=source,
        target=mount.take("Target"),
        read_only=mount.take("ReadOnly"),
        consistency=mount.take("Consistency", "default"),
        **{kind: options},
    )


def _volume(options: Fields) -> Json | None:
    """Return the volume's definition, or None if the mount says nothing about how to create it."""
    in_stack = dig(options.peek("Labels"), NAMESPACE_LABEL)
    driver = options.child("DriverConfig")
    definition = omit_empty(
        driver=driver.take("Name"),
        driver_opts=driver.pairs("Options"),
        labels=options.pairs("Labels", NAMESPACE_LABEL),
    )
    return definition if definition or in_stack else None


def _shortened(mount: Json) -> Json | str:
    parts = [mount[key] for key in ("source", "target") if key in mount]
    is_plain = mount.keys() <= {"type", "source", "target", "read_only"} and ":" not in "".join(parts)
    if is_plain and len(parts) == 2:
        return ":".join([*parts, "ro"] if mount.get("read_only") else parts)
    return mount


def file_references(container: Fields, kind: str, definitions: Definitions) -> list[Json | str]:
    """Return the service's `secrets` or `configs`. `kind` is "Secret" or "Config"."""
    result: list[Json | str] = []
    for reference in container.each(f"{kind}s"):
        reference.take(f"{kind}ID")
        if not reference.peek("File"):  # a credential spec, whose name stays behind and is reported
            continue
        key = definitions.refer(f"{kind.lower()}s", reference.take(f"{kind}Name"))
        file = reference.child("File")
        mode = file.take("Mode", 0o444)
        details = compact(
            target=file.take("Name", key),
            uid=file.take("UID", "0"),
            gid=file.take("GID", "0"),
            mode=None if mode is None else Octal(mode),
        )
        result.append({"source": key, **details} if details else key)
    return result
