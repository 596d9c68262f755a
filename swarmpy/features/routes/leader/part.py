"""What routes add to a manager."""

from collections.abc import Sequence

from swarmpy.features.routes.leader.certificate_feed import CertificateFeed
from swarmpy.features.routes.leader.health import judge_routes
from swarmpy.features.routes.leader.old_tasks import probe_old_tasks
from swarmpy.features.routes.leader.watch import issue_certificates
from swarmpy.features.routes.port.acme import Acme
from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.leader_loop import LeaderLoop
from swarmpy.manager.parts import ManagerPart


class RoutesPart(ManagerPart):
    """Issues the certificates, sends them to the nodes, and judges the routes' health."""

    def __init__(self, acme: Acme) -> None:
        super().__init__(
            LeaderLoop("certificates", lambda leader: issue_certificates(leader, acme)),
            LeaderLoop("route health", judge_routes),
            LeaderLoop("old tasks", probe_old_tasks),
        )

    def feeds(self) -> Sequence[SessionFeed]:
        """Return the feed of certificates."""
        return [CertificateFeed()]
