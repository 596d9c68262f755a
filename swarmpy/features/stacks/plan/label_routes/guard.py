"""Gives routes the protection that their service's labels ask of another proxy, or refuses the routes."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.model.labels.routes import MATCH, Route
from swarmpy.model.objects import RouteOptions, StackSettings
from swarmpy.model.proxy_labels import protection
from swarmpy.model.proxy_labels.sites import Gap, Site

UNSEEN = (
    "entry points and nginx-proxy's password files are not in the labels, so they carry no protection over: "
    "if the other proxy has one there, give the route basic-auth or allow"
)


@dataclass
class Guard:
    """Collects the protections that one service's routes get from labels, and those that cannot
    be applied.
    """

    service: str
    sites: Sequence[Site]
    skipped: Collection[str]
    running: Mapping[str, Route]
    """The routes that the service has now, by address."""
    checks_all: bool = False
    """Whether the `running` routes are checked too.

    If the service keeps its labels, `status` reports on those routes instead.
    """
    protections: dict[str, RouteOptions] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    gaps: dict[Gap, str] = field(default_factory=dict)
    """The protections that cannot be applied, each with the first address that lacks it."""

    def check(self, route: Route, siblings: Sequence[Route], own: RouteOptions) -> None:
        """Check a route.

        `own` has the protections that its owner gave it. A lifted protection has no values.
        """
        before = self.running.get(route.address)
        is_checked = self.checks_all or before is None
        if before is None and not route.redirect and UNSEEN not in self.warnings:
            self.warnings.append(UNSEEN)
        for demand in protection.demands(route, siblings, self.sites, self.skipped):
            address = demand.route.address
            is_below = address != route.address
            present = protection.values_of(self.running.get(address, demand.route), protection.CARRIED)
            found: RouteOptions = {key: () for key, values in own.items() if not values and not is_below}
            for key, values in demand.options.items():
                is_settled = key in own and not (is_below and (own[key] or key == MATCH))
                if (is_checked or key in present) and not is_settled:
                    found[key] = values
            if found:
                self.protections[address] = found
            if is_checked and own.keys().isdisjoint(protection.KEYS):
                self.gaps |= {gap: address for gap in demand.gaps if gap not in self.gaps}

    @property
    def errors(self) -> list[str]:
        """Why the routes are refused."""
        return [
            f"route {address} cannot apply {gap.name} from its labels ({gap.reason}), which may keep "
            "visitors out. Give the route basic-auth, allow or forward-auth, or go without by running: "
            f"{protection.skip_command(self.service, [gap.name])}"
            for gap, address in self.gaps.items()
        ]


def own_options(route: Route, lifts: Iterable[str]) -> RouteOptions:
    """Return the argument `own` of `Guard.check`: the route's protections, and no values for each
    of `lifts`.
    """
    return {key: () for key in lifts if key in protection.CARRIED} | protection.values_of(
        route, protection.CARRIED
    )


def with_protections(settings: StackSettings, found: Mapping[str, RouteOptions]) -> StackSettings:
    """Return the settings with `Guard.protections` added.

    Flags and `x-routes` override these protections, as they override those from a file.
    """
    if not found:
        return settings
    merged = {address: settings.protections.get(address, {}) | options for address, options in found.items()}
    return replace(settings, protections=settings.protections | merged)
