"""Planted bugs that the features in the cluster scenario's workload expose."""

from typing import Any

from msgspec.structs import replace

from swarmpy.features.routes.plan import certificates
from swarmpy.features.snapshots.plan import retention
from swarmpy.features.stacks.plan.releases import execution
from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.features.users.api.authentication import Authenticator
from swarmpy.features.wireguard.plan import admission
from swarmpy.model.objects import Certificate, Release
from swarmpy.plan.declaration import AdmitStep
from swarmpy.sim.mutants.base import Patch, bug
from swarmpy.state.cluster_state import ClusterState


@bug(
    "stale-login", "a manager checks tokens against its local state", scenario="cluster", features=("users",)
)
def _stale_login() -> list[Patch]:
    async def mutated(self: Authenticator) -> tuple[ClusterState, Any]:
        return await self._control.wait_changed(-1), None

    return [(Authenticator, "read", mutated)]


@bug("certificate-dropped", "certificates are removed during an update", scenario="cluster",
     features=("routes",))  # fmt: skip
def _certificate_dropped() -> list[Patch]:
    needed = certificates.needed

    def mutated(state: ClusterState) -> dict[str, Certificate]:
        is_updating = any(item.update and item.update.state == "updating" for item in state.services)
        return {} if is_updating else needed(state)

    return [(certificates, "needed", mutated)]


@bug("steps-dropped", "a release forgets the steps beyond its first entry", scenario="cluster",
     features=("stacks",))  # fmt: skip
def _steps_dropped() -> list[Patch]:
    advance = execution.advance

    def mutated(ledger: Ledger, release: Release, admit: AdmitStep) -> None:
        advance(ledger, replace(release, steps=b""), admit)

    return [(execution, "advance", mutated)]


@bug("parts-forgotten", "retention removes the volumes of a snapshot that it keeps", scenario="cluster",
     features=("databases",))  # fmt: skip
def _parts_forgotten() -> list[Patch]:
    return [
        (retention, "removable", lambda _now, stored, *_: [one.id for one in stored if one.values("volume")])
    ]


@bug("keys-kept", "a rotation of the tunnel keys does nothing", scenario="cluster", features=("tunnels",))
def _keys_kept() -> list[Patch]:
    return [(admission, "retire_keys", lambda _state: [])]
