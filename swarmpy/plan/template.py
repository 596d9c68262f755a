"""Go templates in container specs (Env, Hostname and Mounts) and in templated secrets and configs.

This module defines the data that templates see and their resource limits; `swarmpy.gotemplate` is the engine.
Admission calls `check_container`, and the agent calls `expand_container` and `expand_file`.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec

from swarmpy.gotemplate.checker import check_fields
from swarmpy.gotemplate.errors import OutOfRangeError, TemplateError
from swarmpy.gotemplate.evaluator import Budget, Functions, render
from swarmpy.gotemplate.parser import parse
from swarmpy.gotemplate.spec_functions import SPEC_FUNCTIONS
from swarmpy.gotemplate.values import from_bytes, to_bytes, valid_utf8
from swarmpy.model.specs import ContainerSpec, DriverConfig, Mount, VolumeOptions

# Limits as (evaluation steps, output characters). Each character of a template adds one to both, so that
# length alone never exceeds them.
SPEC_LIMITS = (20_000, 1024 * 1024)
"""Shared by all Env and Mounts templates of a spec."""
HOSTNAME_LIMITS = (1_000, 4096)
"""Lower, because the leader expands the hostname of every task for DNS."""
FILE_LIMITS = (200_000, 16 * 1024 * 1024)
"""The evaluation limits for one secret or config."""


@dataclass(frozen=True, slots=True)
class NodeContext:
    """Node fields available to templates: `.Node.{ID,Hostname,Platform.{OS,Architecture}}`."""

    id: str
    hostname: str = ""
    os: str = "linux"
    architecture: str = ""
    engine_version: str = ""
    """Not exposed to templates; used to build the container create request."""


@dataclass(frozen=True, slots=True)
class TemplateContext:
    """Data available to templates. As in Swarm, `slot` is the node ID for a task without a slot."""

    service_id: str
    service_name: str
    task_id: str
    task_name: str
    slot: str
    node: NodeContext
    service_labels: Mapping[str, str] = field(default_factory=dict)

    def fields(self) -> dict[str, Any]:
        """Return the data as nested dictionaries, for field lookups."""
        labels = dict(self.service_labels)
        return {
            "Service": {"ID": self.service_id, "Name": self.service_name, "Labels": labels},
            "Node": {
                "ID": self.node.id,
                "Hostname": self.node.hostname,
                "Platform": {"OS": self.node.os, "Architecture": self.node.architecture},
            },
            "Task": {"ID": self.task_id, "Name": self.task_name, "Slot": self.slot},
        }


def _budget(limits: tuple[int, int], *texts: str) -> Budget:
    length = sum(len(text) for text in texts)
    return Budget(limits[0] + length, limits[1] + length)


def _expand(text: str, data: dict[str, Any], budget: Budget, schema: dict[str, Any] | None = None) -> str:
    """Expand one field of a spec. With a `schema`, check the field names in all branches first."""
    if "{{" not in text:
        return text
    try:
        tree = parse(text, SPEC_FUNCTIONS)
        if schema is not None:
            check_fields(tree, schema)
        return valid_utf8(render(tree, data, SPEC_FUNCTIONS, budget=budget))
    except TemplateError as error:
        message = f"the template {text!r} cannot be expanded: {error.reason}"
        raise type(error)(message, error.reason, error.line) from None


def expand_hostname(text: str, context: TemplateContext) -> str:
    """Expand a spec's Hostname. Raises TemplateError."""
    return _expand(text, context.fields(), _budget(HOSTNAME_LIMITS, text))


def expand_file(content: bytes, context: TemplateContext, functions: Functions) -> bytes:
    """Expand a secret or config, which can call the additional `functions`. Raises TemplateError."""
    text = from_bytes(content)
    functions = {**SPEC_FUNCTIONS, **functions}
    budget = _budget(FILE_LIMITS, text)
    return to_bytes(render(parse(text, functions), context.fields(), functions, budget=budget))


def expand_container(spec: ContainerSpec, context: TemplateContext) -> ContainerSpec:
    """Expand the fields that Swarm expands: Env, Hostname and Mounts. Raises TemplateError."""
    data = context.fields()
    budget = _budget(SPEC_LIMITS, *_collect_templates(spec))
    expanded = _map_env_and_mounts(spec, lambda text: _expand(text, data, budget))
    return msgspec.structs.replace(expanded, hostname=expand_hostname(spec.hostname, context))


def has_templates(spec: ContainerSpec) -> bool:
    """Return whether any field is a template."""
    return "{{" in spec.hostname or bool(_collect_templates(spec))


def _collect_templates(spec: ContainerSpec) -> list[str]:
    """Return the templates in Env and Mounts."""
    texts: list[str] = []

    def collect(text: str) -> str:
        if "{{" in text:
            texts.append(text)
        return text

    _map_env_and_mounts(spec, collect)
    return texts


def _map_env_and_mounts(spec: ContainerSpec, expand: Callable[[str], str]) -> ContainerSpec:
    return msgspec.structs.replace(
        spec,
        env=tuple(expand(entry) for entry in spec.env),
        mounts=tuple(_expand_mount(mount, expand) for mount in spec.mounts),
    )


def _expand_mount(mount: Mount, expand: Callable[[str], str]) -> Mount:
    options = mount.volume_options
    if options is not None:
        options = _expand_volume(options, expand)
    return msgspec.structs.replace(
        mount, source=expand(mount.source), target=expand(mount.target), volume_options=options
    )


def _expand_volume(options: VolumeOptions, expand: Callable[[str], str]) -> VolumeOptions:
    driver = options.driver_config
    if driver is not None:
        expanded = {key: expand(text) for key, text in driver.options.items()}
        driver = DriverConfig(name=driver.name, options=expanded)
    labels = {key: expand(text) for key, text in options.labels.items()}
    return msgspec.structs.replace(options, labels=labels, driver_config=driver)


def check_container(spec: ContainerSpec, service_name: str, service_labels: Mapping[str, str]) -> None:
    """Validate a spec's templates by expanding them with placeholder values. Raises TemplateError.

    An index that is out of range is accepted, because it may fit the real values. If not, the task fails.
    """
    node = NodeContext(id="n" * 25, hostname="h" * 64, os="linux", architecture="x86_64")
    task_id = "t" * 25
    sample = TemplateContext(
        "s" * 25, service_name, task_id, f"{service_name}.1.{task_id}", "1", node, service_labels
    )
    data = sample.fields()
    schema = sample.fields()
    schema["Service"]["Labels"] = None  # a branch that is not taken may name a label that is not set
    texts = _collect_templates(spec)
    shared = _budget(SPEC_LIMITS, *texts)
    checks = [(text, shared) for text in texts] + [(spec.hostname, _budget(HOSTNAME_LIMITS, spec.hostname))]
    for text, budget in checks:
        with suppress(OutOfRangeError):
            _expand(text, data, budget, schema)
