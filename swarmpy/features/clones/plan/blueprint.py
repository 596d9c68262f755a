"""Turns a release of the source into the stack that a new clone deploys."""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import references
from swarmpy.features.stacks.plan.copies.adapt import job_hash
from swarmpy.features.stacks.plan.copies.hosts import Hosts
from swarmpy.features.stacks.plan.copies.limits import source_hosts
from swarmpy.features.stacks.plan.copies.mounts import MAX_NAME, own_name
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack, Step
from swarmpy.features.stacks.plan.deploy.model import File
from swarmpy.features.stacks.plan.releases.run_once import runs_once
from swarmpy.features.stacks.plan.settings import deployment, stored
from swarmpy.model.commands import CreateFile
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.kinds import NETWORK, REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL, routes
from swarmpy.model.objects import Clone, Release, ReleaseSpec, StoredFile, User
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history, specs
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Original:
    """The source's services and networks, as one of its releases had them."""

    release: Release
    services: Sequence[ReleaseSpec]
    networks: Sequence[ReleaseSpec]

    @property
    def views(self) -> list[ServiceSpec]:
        """The specs of the services."""
        return [service_view(specs.text_of(one)) for one in self.services]


def present(state: ClusterState, stack: str) -> Original:
    """Return what a stack runs now, without a canary or an update that waits. Raises NotFound."""
    deployed = (one for one in Owner(state, stack).own_services if not one.view.is_temporary)
    services = sorted(deployed, key=lambda one: one.name)
    if not services:
        raise NotFound(f"stack {stack} not found: see 'swarmpy stack ls'")
    return Original(
        history.latest(state, stack) or Release(id="", stack=stack),
        [specs.of_service(state, replace(one, held=None, canary=None)) for one in services],
        [specs.of_network(stack, one) for one in owned(state, NETWORK, stack) if not one.view.removed],
    )


def earlier(state: ClusterState, release: Release) -> Original:
    """Return what a release ran."""
    services, networks = (history.specs_of(state, release, kind) for kind in ("service", "network"))
    return Original(release, [services[name] for name in sorted(services)], list(networks.values()))


def service_name(clone: Clone, name: str) -> str:
    """Return the clone's name for one of the source's services."""
    return f"{clone.id}_{name.removeprefix(f'{clone.source}_')}"


def build(
    state: ClusterState, clone: Clone, original: Original, flags: Iterable[str], user: User | None
) -> tuple[Clone, Stack]:
    """Return the complete record of a new clone, and its stack. `flags` are the values of `--route`.

    Raises ClusterError or StackError.
    """
    views = original.views
    hosts = {service_name(clone, view.name): _served_hosts(view) for view in views}
    clone = replace(
        clone,
        hosts={name: found for name, found in hosts.items() if found},
        images=tuple(sorted({one.pushed_image for one in original.services} - {""})),
    )
    added = [_with_service(clone, views, flag) for flag in flags]
    settings = deployment.with_flags(state, clone.id, added, (), is_admin=user is None)
    settings = deployment.with_override(state, settings, stored.of(state, clone.source).override)
    for address, setting in settings.routes.items():
        if address.partition("/")[0] in source_hosts(state, clone):
            raise InvalidArgument(f"invalid --route: {address} is a host of {clone.source}: name another")
        if setting.service not in hosts:
            known = ", ".join(name.removeprefix(f"{clone.id}_") for name in hosts)
            raise InvalidArgument(f"invalid --route for {address}: name one of the services {known}")
    in_variables = Hosts(state, clone, settings).in_variables
    finished = {}
    for kept, view in zip(original.services, views, strict=True):
        if runs_once(state, original.release, view):
            spec = parse_spec(specs.text_of(kept))
            references.replace_hosts(spec["TaskTemplate"]["ContainerSpec"], in_variables)
            container = service_view(compact_json(spec)).task_template.container
            finished[service_name(clone, view.name)] = job_hash(container)
    if len(finished) == len(views):
        raise FailedPrecondition(f"stack {clone.source} has only jobs, and a clone runs none of them again")
    clone = replace(clone, finished_jobs=finished)
    stack = Stack(
        clone.id,
        networks=tuple(map(specs.text_of, original.networks)),
        files=tuple(_copies(state, clone, views)),
        services=tuple((_renamed(clone, specs.text_of(one)), one.auth) for one in original.services),
        optional={
            service_name(clone, view.name): OptionalKeys(route_port=view.ports[0].target_port)
            for view in views
            if len(view.ports) == 1 and not view.routes
        },
        has_stored_specs=True,
        user=user,
        settings=settings,
    )
    return clone, stack


def _served_hosts(view: ServiceSpec) -> tuple[str, ...]:
    """Return the hosts of a service's routes, with the one that is most likely the site's main host first."""
    ranked = sorted(view.routes, key=lambda one: (bool(one.redirect), one.path != "/", one.host.count(".")))
    return tuple(dict.fromkeys(route.host for route in ranked))


def _with_service(clone: Clone, views: Sequence[ServiceSpec], flag: str) -> str:
    """Return the `--route` value with a `SERVICE=` prefix.

    The default is the only service with routes, or else the only one that publishes ports, or else the
    stack's only service.
    """
    if "=" in flag.partition(",")[0]:
        return flag
    entrances = [view for view in views if view.routes] or [view for view in views if view.ports]
    keys = [view.name.removeprefix(f"{clone.source}_") for view in entrances or views]
    if len(keys) != 1:
        raise InvalidArgument(f"invalid --route: write SERVICE=HOST, with one of {', '.join(keys)}")
    return f"{keys[0]}={flag}"


def _renamed(clone: Clone, text: str) -> str:
    """Return a service's spec with the clone's name and namespace label, and with maintenance mode off.

    Maintenance mode is not copied, because it is not part of the source's release.
    """
    spec = parse_spec(text)
    spec["Name"] = service_name(clone, spec["Name"])
    for holder in (spec, spec["TaskTemplate"]["ContainerSpec"]):
        if NAMESPACE_LABEL in (holder.get("Labels") or {}):
            holder["Labels"][NAMESPACE_LABEL] = clone.id
    if found := routes.routes_of(spec["Labels"]):
        spec["Labels"][routes.LABEL] = routes.format_routes(one._replace(maintenance=False) for one in found)
    return compact_json(spec)


def _originals(
    state: ClusterState, clone: Clone, views: Iterable[ServiceSpec]
) -> Mapping[tuple[str, str], StoredFile]:
    """Return the revision that each of the clone's secrets and configs copies, by its kind and name."""
    found: dict[tuple[str, str], StoredFile] = {}
    for view in views:
        for file in view.task_template.container.files:
            item = state.table(REGISTRY[file.kind]).get(file.id)
            if item is None:
                raise FailedPrecondition(
                    f"the {file.kind} {file.name} of service {view.name} was removed: choose a later time"
                )
            key = file.kind, own_name(clone, item.name, MAX_NAME)
            other = found.setdefault(key, item)
            if other.name != item.name:
                raise FailedPrecondition(
                    f"the {file.kind}s {other.name} and {item.name} would both become {key[1]}: rename one"
                )
            found[key] = max(other, item, key=lambda one: one.revision)
    return found


def _copies(state: ClusterState, clone: Clone, views: Iterable[ServiceSpec]) -> Iterator[File]:
    for (kind, _), item in _originals(state, clone, views).items():
        yield ("secret" if kind == "secret" else "config"), item.spec, item.data


def by_reference(state: ClusterState, clone: Clone, original: Original, steps: list[Step]) -> list[Step]:
    """Return the steps with the IDs of the secrets and configs to copy, in place of their data."""
    originals = _originals(state, clone, original.views)

    def without_data(step: Step) -> Step:
        if not isinstance(step.command, CreateFile):
            return step
        command = replace(step.command, data=b"", copy_of=originals[step.kind, step.name].id)
        return dataclasses.replace(step, command=command)

    return list(map(without_data, steps))
