"""The leader's certificate service: token-authenticated joins, certificate renewal and CA rotation."""

from collections.abc import Awaitable, Callable
from itertools import count

from swarmpy.manager.activity import TokenRefusals
from swarmpy.manager.dispatcher.dispatcher import managers_of
from swarmpy.manager.dispatcher.validation import usable_address
from swarmpy.model import messages as m
from swarmpy.model.commands import AnyCommand, ConfirmRotation, JoinNode, RenewCertificate, Result
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Cluster
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.errors import PkiError, TokenError, WrongClusterError
from swarmpy.pki.tokens import role_of_token
from swarmpy.plan import levels
from swarmpy.plan.cluster.ca_rotation import authorities
from swarmpy.ports import Body, Clock, Peer, RemoteError
from swarmpy.state.cluster_state import ClusterState

Submit = Callable[[AnyCommand], Awaitable[Result]]


class CertificateService:
    """Serves `join`, `ca.renew` and `ca.confirm` while this manager is the leader."""

    def __init__(
        self, submit: Submit, state: Callable[[], ClusterState], clock: Clock, refusals: TokenRefusals
    ) -> None:
        self._submit = submit
        self._state = state
        self._clock = clock
        self._refusals = refusals

    async def join(self, peer: Peer, body: Body) -> Body:
        """Serve `join`: {token, csr, address, hostname, availability, data_address, listen_port, unfit} ->
        {node_id, cluster_id, role, certificate, root, managers}.

        `unfit` is the reason the node cannot be a manager, or "". It is checked here because the joining node
        does not know which role its token grants.
        """
        cluster = self._cluster()
        try:
            role = role_of_token(
                _string_field(body, "token"),
                {"worker": cluster.worker_token, "manager": cluster.manager_token},
            )
            if role == "manager" and (unfit_reason := _string_field(body, "unfit", "")):
                raise RemoteError("FailedPrecondition", unfit_reason)
            level = _parse_feature_level(body.get("feature_level", 0))
            if level < levels.oldest_level(self._state()):
                raise RemoteError(
                    "FailedPrecondition",
                    f"this node's swarmpy is too old for this cluster, which runs {levels.VERSION}: "
                    "install that version here, and join again",
                )
            _require_tunnel(cluster, body)
            node_id = _node_id(cluster, role, _string_field(body, "csr"))
            certificate = self._issue(cluster, _string_field(body, "csr"), node_id, role)
        except PkiError as error:
            if isinstance(error, TokenError):
                reason = "other-cluster" if isinstance(error, WrongClusterError) else "invalid-or-rotated"
                self._refusals.record(self._clock.monotonic(), peer.address, reason)
            raise RemoteError("InvalidArgument", str(error)) from None
        existing = self._state().nodes.get(node_id)
        if existing is not None and existing.role.api_name != role:
            raise RemoteError(
                "FailedPrecondition", f"node {node_id} joined as a {role}, but its role has since changed"
            )
        if existing is None:  # otherwise this is a retry after a lost response
            await self._submit(
                JoinNode(
                    id=node_id,
                    role=Role.MANAGER if role == "manager" else Role.WORKER,
                    address=usable_address(_string_field(body, "address", "")) or peer.address,
                    certificate=certificate,
                    hostname=_string_field(body, "hostname", "")[:253],
                    availability=_string_field(body, "availability", "active"),
                    data_address=_parse_data_address(_string_field(body, "data_address", "")),
                    listen_port=_parse_port(body.get("listen_port", 0)),
                    feature_level=level,
                )
            )
        return {
            "node_id": node_id,
            "cluster_id": cluster.id,
            "role": role,
            "certificate": certificate,
            "root": authorities(cluster).bundle,
            "address": usable_address(_string_field(body, "address", "")) or peer.address,
            "managers": [m.to_body(item) for item in managers_of(self._state())],
            **_unlock_key_for(role, self._cluster()),
        }

    async def renew(self, peer: Peer, body: Body) -> Body:
        """Serve `ca.renew`: {csr, role} -> {certificate, root}. Fails if `role` is not the caller's current
        role.
        """
        cluster = self._cluster()
        node = self._state().nodes.get(peer.node_id)
        if node is None:
            raise RemoteError("NotFound", f"node {peer.node_id} is not a member of this cluster")
        if body.get("role", node.role.api_name) != node.role.api_name:
            raise RemoteError(
                "FailedPrecondition", f"role mismatch: this node is registered as a {node.role.api_name}"
            )
        try:
            certificate = self._issue(cluster, _string_field(body, "csr"), node.id, node.role.api_name)
        except PkiError as error:
            raise RemoteError("InvalidArgument", str(error)) from None
        await self._submit(RenewCertificate(node=node.id, certificate=certificate))
        reply = {"certificate": certificate, "root": authorities(cluster).bundle}
        return reply | _unlock_key_for(node.role.api_name, self._cluster())

    async def confirm(self, peer: Peer, body: Body) -> Body:
        """Serve `ca.confirm`: {step} -> {}. The caller has completed this phase of a CA rotation."""
        await self._submit(ConfirmRotation(node=peer.node_id, step=_string_field(body, "step")))
        return {}

    def _cluster(self) -> Cluster:
        cluster = self._state().cluster
        if cluster is None:
            raise RemoteError("Unavailable", "the cluster is still being initialised; try again")
        return cluster

    def _issue(self, cluster: Cluster, csr: str, node_id: str, role: str) -> str:
        signer = authorities(cluster)
        authority = CertificateAuthority(signer.cert.encode(), signer.key.encode())
        issued = authority.issue(
            csr.encode(), node_id, role, cluster.id, self._clock.now(), cluster.view.certificate_ns
        )
        return issued.decode()


def _unlock_key_for(role: str, cluster: Cluster) -> dict[str, str]:
    """Return the reply's `unlock_key`, with which a new manager locks its disk before it stores anything."""
    return {"unlock_key": cluster.unlock_key} if role == "manager" and cluster.unlock_key else {}


def _node_id(cluster: Cluster, role: str, csr: str) -> str:
    """Derive the node ID from the request, so that retries are idempotent. Revoked IDs are skipped."""
    removed = {item.node_id for item in cluster.revoked}
    return next(one for number in count() if (one := derive_id("node", role, csr, number)) not in removed)


def _string_field(body: Body, key: str, default: str | None = None) -> str:
    value = body.get(key, default)
    if not isinstance(value, str):
        raise RemoteError("InvalidArgument", f"{key} must be a string")
    return value


def _require_tunnel(cluster: Cluster, body: Body) -> None:
    """Refuse the join of a node that has not yet confirmed WireGuard support, if the cluster uses WireGuard.

    The error carries the tunnel's settings, so that the node can check that it supports them, and ask again.
    """
    if cluster.wireguard is not None and body.get("wireguard") is not True:
        raise RemoteError(
            "FailedPrecondition",
            "this cluster uses WireGuard",
            {"wireguard": m.to_body(cluster.wireguard)},
        )


def _parse_data_address(address: str) -> str:
    """Validate a VXLAN endpoint address; "" means none. Raises RemoteError."""
    if address and not usable_address(address):
        raise RemoteError(
            "InvalidArgument", f"invalid data path address {address[:64]!r}: must be an IP address"
        )
    return usable_address(address)


def _parse_feature_level(value: object) -> int:
    """Validate a feature level. Raises RemoteError."""
    if type(value) is not int or not 0 <= value < 2**31:
        raise RemoteError("InvalidArgument", "feature_level must be a non-negative integer")
    return value


def _parse_port(value: object) -> int:
    """Validate a port number; 0 means none. Raises RemoteError."""
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= 65535:
        raise RemoteError("InvalidArgument", "listen_port must be a number from 1 to 65535")
    return value
