"""The certificate service of the leader: lets machines in with a token, renews nodes' certificates.

What belongs here: the two calls and their checks against the cluster's state. What does not: cryptography
(pki/), what a new node becomes (plan/admission/node).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count

from swarmpy.manager.dispatcher.dispatcher import managers_of
from swarmpy.manager.dispatcher.validation import usable_address
from swarmpy.model import messages as m
from swarmpy.model.commands import AnyCommand, JoinNode, RenewCertificate, Result
from swarmpy.model.ids import derive
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Cluster
from swarmpy.pki.ca import Authority
from swarmpy.pki.errors import PkiError
from swarmpy.pki.tokens import role_of_token
from swarmpy.ports import Body, Clock, Peer, RefusedError
from swarmpy.state.snapshot import Snapshot

Submit = Callable[[AnyCommand], Awaitable[Result]]


class CertificateService:
    """Serves `join` and `ca.renew` while this manager leads."""

    def __init__(self, submit: Submit, world: Callable[[], Snapshot], clock: Clock) -> None:
        self._submit, self._world, self._clock = submit, world, clock

    async def join(self, peer: Peer, body: Body) -> Body:
        """`join`: {token, csr, address, hostname, availability, data_address, listen_port, unfit} ->
        {node_id, cluster_id, role, certificate, root, managers}. `unfit`: why the machine cannot be a
        manager, "" where it can; only we know which role its token gives."""
        cluster = self._cluster()
        try:
            role = role_of_token(
                _text(body, "token"),
                {"worker": cluster.worker_token, "manager": cluster.manager_token},
            )
            if role == "manager" and (unfit := _text(body, "unfit", "")):
                raise RefusedError("FailedPrecondition", unfit)
            node_id = _node_id(cluster, role, _text(body, "csr"))
            certificate = self._issue(cluster, _text(body, "csr"), node_id, role)
        except PkiError as error:
            raise RefusedError("InvalidArgument", str(error)) from None
        known = self._world().nodes.get(node_id)
        if known is not None and known.role.word != role:
            raise RefusedError(
                "FailedPrecondition", f"node {node_id} joined as a {role}, and is none any more"
            )
        if known is None:  # else it did not hear the answer
            await self._submit(
                JoinNode(
                    id=node_id,
                    role=Role.MANAGER if role == "manager" else Role.WORKER,
                    address=usable_address(_text(body, "address", "")) or peer.address,
                    certificate=certificate,
                    hostname=_text(body, "hostname", "")[:253],
                    availability=_text(body, "availability", "active"),
                    data_address=_data_address(_text(body, "data_address", "")),
                    listen_port=_port(body.get("listen_port", 0)),
                    feature_level=_level(body.get("feature_level", 0)),
                )
            )
        return {
            "node_id": node_id,
            "cluster_id": cluster.id,
            "role": role,
            "certificate": certificate,
            "root": cluster.root_cert,
            "address": usable_address(_text(body, "address", "")) or peer.address,
            "managers": [m.to_body(one) for one in managers_of(self._world())],
        }

    async def renew(self, peer: Peer, body: Body) -> Body:
        """`ca.renew`: {csr, role} -> {certificate, root}, for the caller's node in the role that it has;
        refused where it thinks that it has another one."""
        cluster = self._cluster()
        node = self._world().nodes.get(peer.node_id)
        if node is None:
            raise RefusedError("NotFound", f"node {peer.node_id} is not a member of this cluster")
        if body.get("role", node.role.word) != node.role.word:
            raise RefusedError("FailedPrecondition", f"this node is a {node.role.word} to this manager")
        try:
            certificate = self._issue(cluster, _text(body, "csr"), node.id, node.role.word)
        except PkiError as error:
            raise RefusedError("InvalidArgument", str(error)) from None
        await self._submit(RenewCertificate(node=node.id, certificate=certificate))
        return {"certificate": certificate, "root": cluster.root_cert}

    def _cluster(self) -> Cluster:
        cluster = self._world().cluster
        if cluster is None:
            raise RefusedError("Unavailable", "the cluster is still being initialised; try again")
        return cluster

    def _issue(self, cluster: Cluster, csr: str, node_id: str, role: str) -> str:
        authority = Authority(cluster.root_cert.encode(), cluster.root_key.encode())
        issued = authority.issue(
            csr.encode(), node_id, role, cluster.id, self._clock.now(), cluster.view.certificate_ns
        )
        return issued.decode()


def _node_id(cluster: Cluster, role: str, csr: str) -> str:
    """The same request makes the same node, but not one that was removed: its certificates are refused."""
    removed = {one.node_id for one in cluster.revoked}
    return next(one for number in count() if (one := derive("node", role, csr, number)) not in removed)


def _text(body: Body, key: str, default: str | None = None) -> str:
    value = body.get(key, default)
    if not isinstance(value, str):
        raise RefusedError("InvalidArgument", f"{key} must be a text")
    return value


def _data_address(text: str) -> str:
    """The address of a VXLAN endpoint, "" for none. Raises RefusedError for what none could be."""
    if text and not usable_address(text):
        raise RefusedError("InvalidArgument", f"invalid data path address {text[:64]!r}: an IP is expected")
    return usable_address(text)


def _level(value: object) -> int:
    """A feature level; nodes of version 0.1 send none. Raises RefusedError."""
    if type(value) is not int or not 0 <= value < 2**31:
        raise RefusedError("InvalidArgument", "feature_level must be a number from 0")
    return value


def _port(value: object) -> int:
    """A port, 0 for none. Raises RefusedError."""
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= 65535:
        raise RefusedError("InvalidArgument", "listen_port must be a number from 1 to 65535")
    return value
