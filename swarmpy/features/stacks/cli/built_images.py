"""The images of a stack's `build` sections: builds and pushes them, or finds the ones pushed earlier."""

from dataclasses import dataclass, field, replace
from typing import Any

from swarmpy import compose
from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose import build as sections
from swarmpy.compose.scope import Scope
from swarmpy.features.images.cli.handlers import IMAGES, push_image
from swarmpy.features.stacks.cli.handlers import list_stack_objects
from swarmpy.model import platforms
from swarmpy.model.dotted import dig
from swarmpy.model.labels import BUILT_LABEL
lazy from swarmpy.features.images.cli import build_plan
lazy from swarmpy.features.images.cli.build import EMULATION_HINT, NoEmulatorError, build_all
lazy from swarmpy.features.images.cli.own_engine import engine_for

PUSHED_LABEL = "io.swarmpy.image"
REGISTRY_LABEL = "io.swarmpy.built-over"
"""Service label: the digest that the image's name had in its registry at the time of the build, if any."""
Built = dict[str, list[str]]
"""By NAME:TAG, the Engine's names for the image of each platform, if the build has several platforms."""
Pins = dict[str, tuple[str, Any]]
"""By NAME:TAG, the pinned reference and its platforms."""


def build(client: Client, project: compose.Project, name: str, *, quiet: bool) -> Built:
    """Build the stack's images on the Engine of `engine_for`, and return their names. Raises CommandError."""
    try:
        builds = sections.builds(project.model, name)
    except compose.ComposeError as error:
        raise CommandError(str(error)) from None
    for item in builds:
        for image in (item.image, *item.tags):
            if not image_registry.is_reference(image):
                raise CommandError(f"{item.where}: invalid image name {image!r}: use lower-case NAME[:TAG]")
    if not builds:
        warn("Warning: --build has no effect: no service has a `build` section")
        return {}
    engine = engine_for(client)
    native = ""
    chosen = _with_service_platforms(client, project, name, builds)
    # Build for the manager's platform, as a build on the manager would.
    if engine is not client and (target := _platform(client)) != _platform(engine):
        builds = [item if item.platforms else replace(item, platforms=(target,)) for item in builds]
    if any(map(build_plan.sources, builds)):
        native = _platform(engine)
    wanted = [chosen.get(item.image, item) for item in builds]
    try:
        build_all(engine, build_plan.plan(wanted, native), quiet=quiet, record=engine is client)
    except NoEmulatorError:
        if wanted == builds:
            raise
        warn(f"Warning: building again without `platform`. {EMULATION_HINT.strip()}")
        build_all(engine, build_plan.plan(builds, native), quiet=quiet, record=engine is client)
    services = project.model["services"].values()
    used = {image_registry.with_default_tag(service.get("image", "")) for service in services}
    return {
        tag: list(build_plan.sources(item).values())
        for item in builds
        for index, tag in enumerate(map(image_registry.with_default_tag, (item.image, *item.tags)))
        if index == 0 or tag in used
    }


def _with_service_platforms(
    client: Client, project: compose.Project, name: str, builds: list[sections.Build]
) -> dict[str, sections.Build]:
    """Return, by image, the builds that take their platform from the `platform` of their services.

    Some node must have that platform. A deployed service keeps its architecture, because a change could move
    it away from its data.
    """
    scope = Scope(project.model, name)
    chosen = {}
    for item in (item for item in builds if not item.platforms):
        users = {
            scope.service_name(key): service.get("platform", "")
            for key, service in project.model["services"].items()
            if sections.image_name(key, service, name) == item.image
        }
        wanted = set(users.values()) - {""}
        if len(wanted) != 1:
            continue
        specs = (one["Spec"] for one in list_stack_objects(client, name, "/services"))
        offers = [dig(spec, "TaskTemplate.Placement.Platforms") for spec in specs if spec["Name"] in users]
        offers.append([dig(node, "Description.Platform") or {} for node in client.get("/nodes")])
        architecture = platforms.split(min(wanted))[1]
        if all(_has_architecture(offer, architecture) for offer in offers if offer):
            chosen[item.image] = replace(item, platforms=tuple(wanted))
    return chosen


def _has_architecture(listed: list[dict[str, str]], architecture: str) -> bool:
    return any(platforms.architecture(one.get("Architecture", "")) == architecture for one in listed)


def _platform(client: Client) -> str:
    return platforms.join("linux", client.get("/version")["Arch"])


def push(host: str, built: Built, *, quiet: bool, dry_run: bool) -> Pins:
    """Push the built images, or with `dry_run` only find their IDs."""
    return {
        name: _pin(name, push_image(Client(host), name, quiet=quiet, dry_run=dry_run, sources=sources))
        for name, sources in built.items()
    }


def mark_pushed(services: list[dict[str, Any]], names: Built) -> None:
    """Label the services that run the images `names` as using a pushed image.

    The label makes the deployment fail if such an image was pruned in the meantime.
    """
    for container in (spec["TaskTemplate"]["ContainerSpec"] for spec in services):
        if image_registry.with_default_tag(container["Image"]) in names:
            container["Labels"] = {**container.get("Labels", {}), PUSHED_LABEL: "pushed"}


@dataclass(slots=True)
class OwnBuilds:
    """Decides which image a name means, for the names that a stack has built.

    A name means the stack's own build until the stack builds it again, or its registry gets a new image.
    """

    client: Client
    existing: list[dict[str, Any]]
    """The stack's deployed services."""
    auth: dict[str, str]
    """Registry credentials by service name."""
    superseded: list[str] = field(default_factory=list)
    """The names that mean the registry's image again, because the registry has a new one."""

    def record(self, services: list[dict[str, Any]], pins: Pins) -> None:
        """Label the services that run the images `pins`, which have just been built."""
        earlier = self._earlier(services)
        for name, (image, _) in pins.items():
            labels = {BUILT_LABEL: _digest(image)}
            if found := self._in_registry(name, services):
                labels[REGISTRY_LABEL] = _digest(found[0])
            elif name in earlier:
                labels = _own_labels(earlier[name]) | labels
            for spec in _running(services, name):
                spec["Labels"] = {**spec.get("Labels", {}), **labels}

    def reuse(self, services: list[dict[str, Any]], buildable: set[str], *, ask_registry: bool) -> Pins:
        """For a deployment without --build, return the images of the names that the stack built earlier.
        `buildable` has the names that the file can still build.
        """
        pins: Pins = {}
        for name, old in self._earlier(services).items():
            if not (users := _running(services, name)):
                continue
            found = self._in_registry(name, services) if ask_registry else None
            if found and _digest(found[0]) != old["Labels"].get(REGISTRY_LABEL):
                warn(f"Warning: the registry has a new {name}, which replaces the image that the stack built")
                self.superseded.append(name)
                pins[name] = found
            elif name in buildable:
                pins[name] = _image(old), (old["TaskTemplate"].get("Placement") or {}).get("Platforms")
                for spec in users:
                    spec["Labels"] = {**spec.get("Labels", {}), **_own_labels(old)}
                self._explain_kept(name, _image(old), unanswered=ask_registry and not found)
        return pins

    def release_names(self) -> None:
        """Untag the superseded names, which would otherwise hide the registry from the next deployment."""
        for name in self.superseded:
            if _pushed_id(self.client, name):
                self.client.call("POST", f"{IMAGES}/untag", query={"name": name})

    def _explain_kept(self, name: str, image: str, *, unanswered: bool) -> None:
        if (latest := _pushed_id(self.client, name)) not in ("", _digest(image)):
            warn(
                f"Warning: the stack keeps its own build of {name}, although {latest[7:19]} was pushed under "
                "that name since: deploy with --build, or choose it with 'swarmpy service update --image'"
            )
        elif unanswered and image_registry.may_be_in_registry(name):
            warn(f"Warning: cannot look up {name} in its registry: the stack keeps its own build")

    def _earlier(self, services: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
        """Return a deployed spec for each name that the stack has built, with the image of that build.

        A service that `service update --image` changed returns to the build, like any field of the file.
        """
        in_file = {spec["Name"]: _name(spec) for spec in services}
        found: dict[str, dict[str, Any]] = {}
        for spec in (item["Spec"] for item in self.existing):
            built = spec.get("Labels", {}).get(BUILT_LABEL)
            if built == _digest(_image(spec)):
                found[_name(spec)] = spec
            elif built and (name := in_file.get(spec["Name"])):
                template = {"ContainerSpec": {"Image": f"{name}@{built}"}}
                found.setdefault(name, {"Labels": spec["Labels"], "TaskTemplate": template})
        return found

    def _in_registry(self, name: str, services: list[dict[str, Any]]) -> image_registry.Pin | None:
        auth = next((self.auth.get(spec["Name"], "") for spec in _running(services, name)), "")
        service_id = next((item["ID"] for item in self.existing if _name(item["Spec"]) == name), "")
        return image_registry.lookup_in_registry(self.client.host, name, auth, service_id)


def buildable(project: compose.Project, name: str) -> set[str]:
    """Return the NAME:TAG of each image that the file has a `build` section for."""
    services = project.model["services"].items()
    return {
        image_registry.with_default_tag(sections.image_name(key, item, name))
        for key, item in services
        if "build" in item
    }


def _image(spec: dict[str, Any]) -> str:
    return str(spec["TaskTemplate"].get("ContainerSpec", {}).get("Image", ""))


def _name(spec: dict[str, Any]) -> str:
    return image_registry.with_default_tag(_image(spec).partition("@")[0])


def _digest(image: str) -> str:
    return image.partition("@")[2]


def _running(services: list[dict[str, Any]], name: str) -> list[dict[str, Any]]:
    return [spec for spec in services if image_registry.with_default_tag(_image(spec)) == name]


def _own_labels(spec: dict[str, Any]) -> dict[str, str]:
    return {key: value for key, value in spec["Labels"].items() if key in (BUILT_LABEL, REGISTRY_LABEL)}


def _pushed_id(client: Client, name: str) -> str:
    return next(
        (image["id"] for image in client.get(IMAGES, local="1")["images"] if name in image["tags"]), ""
    )


def check_pushed(client: Client, project: compose.Project, name: str, known: Pins) -> None:
    """Without --build, report each `build` section whose image is neither pushed nor `known`.

    That is an error if the service has no `image`, because the generated name is in no registry.
    """
    services = {key: item for key, item in project.model["services"].items() if "build" in item}
    pushed = (
        {tag for image in client.get(IMAGES, local="1")["images"] for tag in image["tags"]}
        if services
        else ()
    )
    for key, service in services.items():
        image = image_registry.with_default_tag(sections.image_name(key, service, name))
        if image in pushed or image in known:
            continue
        if not service.get("image"):
            raise CommandError(
                f"{service.at('build')}: service {key} has not been built: deploy with --build"
            )
        warn(f"Warning: {service.at('build')}: without --build, service {key} runs {image} from its registry")


def _pin(name: str, image: dict[str, Any]) -> tuple[str, Any]:
    listed = filter(None, map(image_registry.normalize_platform, image["platforms"]))
    return f"{name}@{image['id']}", list(listed) or None
