"""Gives the images that a stack builds names of its own, and finds the variables in tags.

Image names are global in a cluster, so two stacks from one repository would both push `backend:latest`.
"""

import re
from collections.abc import Callable, Iterable

from swarmpy.compose.build import image_name
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope
from swarmpy.model.grants import Grant
from swarmpy.model.syntax.grammar import short_image


def may_push(stack: str, grants: Iterable[str], image: str) -> bool:
    """Whether the name has the stack's prefix, or one of its `grants` allows pushing it."""
    name = _full_name(image).rpartition(":")[0]
    if name.startswith(f"{stack.lower()}-") and "/" not in name:
        return True
    granted = (Grant("push", text.removeprefix("push=")) for text in grants if text.startswith("push="))
    return any(grant.covers(Grant("push", name)) for grant in granted)


def use_own_names(model: Section, stack: str, is_wanted: Callable[[str, str], bool]) -> None:
    """Name a built image STACK-SERVICE wherever `is_wanted(its name in the file, that name)`.

    Every service that runs it follows. The old name becomes a tag of the build, which a FROM can name.
    """
    services = model["services"]
    renamed: dict[str, str] = {}
    for key, service in sorted(services.items()):
        if "build" not in service or "@" in service.get("image", ""):
            continue
        name = image_name(key, service, stack)
        own = image_name(key, Section(), stack)
        tags = service["build"].get("tags", [])
        if name != own and (_full_name(name) in renamed or is_wanted(name, own)):
            service["build"] = service["build"].clone()
            service["build"]["tags"] = [*tags, _full_name(name)]
            name = renamed.setdefault(_full_name(name), own)
        for tag in tags:
            if is_wanted(tag, name):
                renamed.setdefault(_full_name(tag), name)
    for service in services.values():
        if service.get("image"):
            service["image"] = renamed.get(_full_name(service["image"]), service["image"])


def tag_variables(project: Project, stack: str) -> dict[str, str]:
    """Return the first variable in each service's tag, by the service's name in the cluster."""
    by_image = {}
    for use in project.variables:
        tag = use.source.rpartition("/")[2].partition(":")[2]
        if use.path.endswith(".image") and (match := re.search(r"\$\{?(\w+)", tag)):
            by_image[use.text] = match[1]
    scope = Scope(project.model, stack)
    images = {scope.service_name(key): one.get("image") for key, one in project.model["services"].items()}
    return {name: by_image[image] for name, image in images.items() if image in by_image}


def _full_name(image: str) -> str:
    name = short_image(image)
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"
