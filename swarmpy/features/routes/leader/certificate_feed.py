"""Sends every node the routes' certificates and the ACME thumbprint, and then their changes.

Only managers get the dashboard's certificate.
"""

from collections.abc import Iterable, Iterator
from weakref import WeakKeyDictionary

from swarmpy.features.routes.leader.watch import has_routes, may_differ
from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import messages as m
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Certificate
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan import certificates

PEMS_PER_MESSAGE = 100


class CertificateFeed(SessionFeed):
    """Computes the certificates once for all sessions."""

    def __init__(self) -> None:
        self._inputs: tuple[object, ...] = (None,) * 4
        self._current: m.RouteCertificates | None = None
        self._for_workers: m.RouteCertificates | None = None
        self._sent = WeakKeyDictionary[Session, m.RouteCertificates]()

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether the certificates may have changed."""
        return may_differ(before, after)

    def messages(self, state: ClusterState, session: Session) -> Iterable[m.LeaderMessage]:
        """Return the changes since the session's last messages."""
        if (current := self.current(state)) is None:
            return ()
        node = state.nodes.get(session.node_id)
        if node is None or node.role is not Role.MANAGER:
            assert self._for_workers is not None
            current = self._for_workers
        sent = self._sent.get(session)
        self._sent[session] = current
        return updates(sent, current)

    def current(self, state: ClusterState) -> m.RouteCertificates | None:
        """Return all that a manager needs, or None before the first route. Unused keys are not sent."""
        inputs = (state.cluster, state.certificates, state.services, state.secrets)
        if any(new is not old for new, old in zip(inputs, self._inputs, strict=True)):
            self._inputs = inputs
            if self._current is None and not has_routes(state):
                return None
            served = _served(state) if len(state.certificates) else []
            self._current = _message(state, served, self._current)
            public = [item for item in served if not item.is_dashboard]
            self._for_workers = _message(state, public, self._for_workers)
        return self._current


def _served(state: ClusterState) -> list[Certificate]:
    return list(
        filter(None, (certificates.served(state, one) for one in certificates.needed(state).values()))
    )


def _message(
    state: ClusterState, served: Iterable[Certificate], last: m.RouteCertificates | None
) -> m.RouteCertificates:
    """Return the message with these certificates. It is the object `last` if that is equal."""
    account = state.cluster.acme if state.cluster else None
    message = m.RouteCertificates(
        pems={item.host: item.chain + item.key for item in served},
        thumbprint=account.thumbprint if account and account.enabled else "",
    )
    return last if last is not None and last == message else message


def updates(sent: m.RouteCertificates | None, current: m.RouteCertificates) -> Iterator[m.RouteCertificates]:
    """Yield the messages that take a node from `sent` (None in a new session) to `current`."""
    if sent is current:
        return
    old = sent.pems if sent else {}
    changed = [(host, pem) for host, pem in current.pems.items() if old.get(host) != pem]
    for start in range(0, len(changed) or 1, PEMS_PER_MESSAGE):
        yield m.RouteCertificates(
            pems=dict(changed[start : start + PEMS_PER_MESSAGE]),
            thumbprint=current.thumbprint,
            reset=sent is None and start == 0,
            removed=tuple(sorted(old.keys() - current.pems.keys())) if start == 0 else (),
            more=start + PEMS_PER_MESSAGE < len(changed),
        )
