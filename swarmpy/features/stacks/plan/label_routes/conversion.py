"""Rewrites a stack's specs according to its choice about labels for other proxies.

It needs no cluster state, because a preview's commit is converted inside the loader's sandbox.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import references
from swarmpy.features.stacks.plan.deploy.model import Alias, OptionalKeys, Remarks
from swarmpy.features.stacks.plan.label_routes.guard import Guard, own_options
from swarmpy.model.choices import LABEL_ROUTES
from swarmpy.model.labels import NAMESPACE_LABEL, dependencies, routes
from swarmpy.model.labels.routes import Route
from swarmpy.model.network import fixed
from swarmpy.model.objects import RouteOptions, StackSettings
from swarmpy.model.proxy_labels import protection
from swarmpy.model.proxy_labels import services as proxies
from swarmpy.model.proxy_labels.sites import Site
from swarmpy.model.specs import ServiceSpec, compact_json, service_view
from swarmpy.plan.allocator.attachments import PREDEFINED
from swarmpy.plan.settings.routes import NO_SETTING, with_flags
from swarmpy.plan.settings.specs import has_invalid_routes

Json = dict[str, Any]
MAX_NETWORK_NAME = 63
_PROXY_NETWORK = re.compile(r"proxy|traefik|caddy|nginx", re.IGNORECASE)
_STREAM_ROUTERS = ("traefik.tcp.routers.", "traefik.udp.routers.")


class Inputs(msgspec.Struct, frozen=True, kw_only=True):
    """What the cluster knows about the stack."""

    settings: StackSettings
    choice: str = ""
    """The name of the stack's choice about labels for other proxies, or ""."""
    skipped: dict[str, tuple[str, ...]] = {}
    """By service, its values of `skip-protection`."""
    running: dict[str, str] = {}
    """By deployed service, the value of its routes label."""


@dataclass
class Outcome:
    """What has become of the specs. The keys are the names of services, unless noted."""

    routes: dict[str, list[Route]] = field(default_factory=dict)
    """The routes that came from labels."""
    protections: dict[str, RouteOptions] = field(default_factory=dict)
    """By address; see `guard.with_protections`."""
    errors: list[tuple[str, str]] = field(default_factory=list)
    remarks: dict[str, Remarks] = field(default_factory=dict)
    names: list[str] = field(default_factory=list)
    """The words from labels that messages quote."""
    networks: dict[str, str] = field(default_factory=dict)
    """By the name of the other proxy's network, the name of the stack's own network that replaces it."""
    removed: set[str] = field(default_factory=set)
    ports: dict[str, int] = field(default_factory=dict)

    def optional_keys(self, optional: Mapping[str, OptionalKeys]) -> dict[str, OptionalKeys]:
        """Return `Stack.optional` for the new specs."""
        gone = {name.lower() for name in self.removed}
        result = {}
        for name, keys in optional.items():
            if name in self.removed:
                continue
            aliases = (
                Alias(name=one.name, network=self.networks.get(one.network, one.network))
                for one in keys.aliases
            )
            result[name] = replace(
                keys,
                aliases=tuple(aliases),
                start_after=tuple(one for one in keys.start_after if one.lower() not in gone),
                restart_with=tuple(one for one in keys.restart_with if one.lower() not in gone),
                route_port=self.ports.get(name, keys.route_port),
            )
        return result


def convert(
    inputs: Inputs, networks: list[Json], services: list[Json], beside: Iterable[ServiceSpec] = ()
) -> Outcome:
    """Change the lists and specs in place. The services `beside` them may define middlewares."""
    return _Conversion(inputs, networks, services, beside).run()


class _Conversion:
    def __init__(
        self, inputs: Inputs, networks: list[Json], services: list[Json], beside: Iterable[ServiceSpec]
    ) -> None:
        self._inputs = inputs
        self._stack = inputs.settings.id
        self._networks = networks
        self._services = services
        self._views = {view.name: view for view in (service_view(compact_json(spec)) for spec in services)}
        others = (view for view in beside if view.name not in self._views)
        self._found = proxies.read([*self._views.values(), *others])
        self._sites = {name: self._found[name] for name in self._views if name in self._found}
        self._outcome = Outcome()

    def run(self) -> Outcome:
        if self._inputs.choice:
            self._replace_networks()
        if self._inputs.choice == LABEL_ROUTES.name:
            self._remove_own_proxy()
            self._add_routes()
        siblings = [route for name in self._views for route in self._served(name)]
        for name in self._views:
            if sites := proxies.sites_of(self._found, name, self._served(name)):
                self._protect(name, sites, siblings)
        if self._inputs.choice:
            for spec in self._services:
                self._remove_labels(spec)
        return self._outcome

    def _remark(self, name: str, *, notes: Iterable[str] = (), warnings: Iterable[str] = ()) -> None:
        remarks = self._outcome.remarks
        remarks[name] = remarks.get(name, Remarks()).extended(notes=notes, warnings=warnings)

    def _note_once(self, name: str, text: str) -> None:
        if name not in self._inputs.running:
            self._remark(name, notes=[text])

    def _proxy_networks(self) -> set[str]:
        """Return the other proxy's networks.

        Those are the outside networks that labels name. If labels name none, it is the one outside network
        that all labelled services share.
        """
        own = {network.get("Name") for network in self._networks}

        def outside(view: ServiceSpec) -> set[str]:
            names = {one.target for one in view.task_template.networks} - own
            return {
                name for name in names if name not in PREDEFINED and not name.startswith(f"{self._stack}_")
            }

        named: set[str] = set()
        for view in self._views.values():
            labels = {**view.task_template.container.labels, **view.labels}
            named |= outside(view) & {labels.get(key) for key in proxies.NETWORK_LABELS}
        users = [outside(view) for name, view in self._views.items() if name in self._sites]
        users += [outside(view) for view in self._views.values() if proxies.is_proxy(view)]
        if named or not self._sites:
            return named
        shared = set.intersection(*users)
        if len(shared) > 1:
            shared = set(filter(_PROXY_NETWORK.search, shared))
        return shared if len(shared) == 1 else set()

    def _replace_networks(self) -> None:
        renamed = self._outcome.networks
        for name in sorted(self._proxy_networks()):
            renamed[name] = own = f"{self._stack}_{name}"[:MAX_NETWORK_NAME]
            if all(network.get("Name") != own for network in self._networks):
                labels = {NAMESPACE_LABEL: self._stack}
                self._networks.append({"Name": own, "Labels": labels, "Driver": "overlay"})
        for spec in self._services:
            attachments = spec.get("TaskTemplate", {}).get("Networks") or []
            joined: dict[str, Json] = {}
            for attachment in attachments:
                if (target := attachment.get("Target")) in renamed:
                    fixed.remove(attachment)
                    attachment["Target"] = renamed[target]
                    self._note_once(spec["Name"], f"it joins {renamed[target]} in place of {target}")
                joined.setdefault(attachment.get("Target", ""), attachment)
            attachments[:] = joined.values()

    def _remove_own_proxy(self) -> None:
        """Leave out the file's own proxy, whose ports and work the routes take over."""
        removed = {name for name, view in self._views.items() if proxies.is_proxy(view)}
        served = [name for name in self._sites if name not in removed]
        if not (removed and served):
            return
        self._outcome.removed = removed
        self._services[:] = [spec for spec in self._services if spec["Name"] not in removed]
        for name in sorted(removed):
            del self._views[name]
            self._sites.pop(name, None)
            self._note_once(served[0], f"service {name} is left out, as the routes take its place")
        for spec in self._services:
            _forget_dependencies(spec.get("Labels") or {}, {name.lower() for name in removed})

    def _add_routes(self) -> None:
        """Add the routes from labels to the specs.

        A route in the file wins over one with the same address.
        """
        declared = [route for view in self._views.values() for route in view.routes]
        addresses = {route.address for route in declared}
        hosts = {route.host: route for route in declared}
        holders: dict[str, str] = {}
        for spec in self._services:
            name = spec["Name"]
            view = self._views[name]
            if name not in self._sites or view.is_job or has_invalid_routes(view):
                continue
            found = [site.route for site in self._sites[name] if site.has_host]
            if len(found) < len(self._sites[name]) and not self._flags(name):
                self._remark(name, warnings=["some of its labels name no host that a route can have"])
            skipped = self._inputs.skipped.get(name, ())
            added = [
                _fitted(one, hosts.get(one.host), skipped) for one in found if one.address not in addresses
            ]
            for route in added:
                other = holders.setdefault(route.address, name)
                if other != name and not (self._flags(name) or self._flags(other)):
                    text = f"its labels and those of {other} both claim {route.address}: give one a --route"
                    self._outcome.errors.append((name, text))
            if added:
                self._outcome.routes[name] = added
                text = routes.format_routes([*view.routes, *added], routes.lifts_of(view.labels))
                spec["Labels"] = (spec.get("Labels") or {}) | {routes.LABEL: text}

    def _flags(self, name: str) -> dict[str, Route]:
        given = self._inputs.settings.routes.items()
        return {
            key: with_flags(routes.parse_route(key), one.options) for key, one in given if one.service == name
        }

    def _served(self, name: str) -> list[Route]:
        """Return the routes that the service is going to have, without those for protected paths."""
        flags = self._flags(name)
        if any(self._inputs.settings.routes[address].replaces for address in flags):
            return list(flags.values())
        written = (*self._views[name].routes, *self._outcome.routes.get(name, ()))
        return list(({route.address: route for route in written} | flags).values())

    def _protect(self, name: str, sites: Sequence[Site], siblings: Sequence[Route]) -> None:
        before = routes.routes_of({routes.LABEL: self._inputs.running.get(name, "")})
        guard = Guard(
            name,
            sites,
            self._inputs.skipped.get(name, ()),
            {route.address: route for route in before},
            checks_all=bool(self._inputs.choice),
        )
        for route in self._served(name):
            guard.check(route, siblings, self._own(name, route))
        outcome = self._outcome
        outcome.protections |= guard.protections
        outcome.names += (word for gap, address in guard.gaps.items() for word in (gap.name, address))
        outcome.errors += ((name, text) for text in guard.errors)
        said = {warning for remarks in outcome.remarks.values() for warning in remarks.warnings}
        self._remark(name, warnings=(warning for warning in guard.warnings if warning not in said))
        ports = {site.route.port for site in self._sites.get(name, ()) if not site.route.redirect}
        if self._inputs.choice and len(ports) == 1 and 0 not in ports:
            outcome.ports[name] = ports.pop()

    def _own(self, name: str, route: Route) -> RouteOptions:
        """Return what the settings and the file's own routes say about a route's protection."""
        view = self._views[name]
        settings = self._inputs.settings
        setting = settings.routes.get(route.address, NO_SETTING)
        kept = settings.protections.get(route.address, {})
        found: RouteOptions = {key: () for key in protection.CARRIED if kept.get(key) == ()}
        sources = [one for one in view.routes if one.address == route.address]
        if setting.replaces and not sources and len({one.host for one in view.routes}) == 1:
            above = routes.serving([one._replace(host=route.host) for one in view.routes], route)
            sources = [one for one in view.routes if above and one.path == above.path]
        for source in sources:
            found |= own_options(source, routes.lifts_of(view.labels)[source.address])
        return found | {key: values for key, values in setting.options.items() if key in protection.CARRIED}

    def _remove_labels(self, spec: Json) -> None:
        holders = (spec, spec.get("TaskTemplate", {}).get("ContainerSpec", {}))
        keys = [key for one in holders for key in one.get("Labels") or () if references.is_for_proxy(key)]
        if not keys:
            return
        for one in holders:
            one["Labels"] = references.without_proxy_labels(one.get("Labels") or {})
        self._note_once(spec["Name"], "its labels for other proxies are left out")
        if any(key.lower().startswith(_STREAM_ROUTERS) for key in keys):
            self._remark(spec["Name"], warnings=["its routers for TCP or UDP are no routes: publish a port"])


def _fitted(route: Route, declared: Route | None, skipped: Sequence[str]) -> Route:
    """Return a label's route, without the `skipped` protections.

    If the file has a route for the same host (`declared`), the result uses that route's certificate.
    """
    if declared is not None:
        route = route._replace(tls=declared.tls, secret=declared.secret)
    return protection.without(route, skipped)


def _forget_dependencies(labels: dict[str, str], names: set[str]) -> None:
    for key in labels.keys() & {dependencies.LABEL, dependencies.ORDER_LABEL, dependencies.OPTIONAL_LABEL}:
        entries = labels.pop(key).split(",")
        if kept := [one for one in entries if one.partition(":")[0].strip().lower() not in names]:
            labels[key] = ",".join(kept)


def flags_for(stack: str, found: Mapping[str, Sequence[Route]]) -> Iterator[str]:
    """Yield the values of `--route` that give the same routes. Their protections follow from the labels."""
    for name, listed in found.items():
        for route in listed:
            text = routes.format_routes([protection.without(route)])
            yield f"{name.removeprefix(f'{stack}_')}={text}"
