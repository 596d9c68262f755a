"""Connects the fetching and serving of images to an agent."""

from collections.abc import Iterable

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.images.agent.fetcher import ImageFetcher
from swarmpy.features.images.agent.streams import ImageStreams
from swarmpy.features.images.port import ImagePorts
from swarmpy.features.images.streams import RECEIVE
from swarmpy.streams.calls import Handler, handle


class ImagesPart(AgentPart):
    """Gets one node's images from the managers, and serves those that it has."""

    def __init__(self, agent: AgentContext, ports: ImagePorts) -> None:
        self._session = agent.session
        self._streams = ImageStreams(ports)
        self._fetcher = ImageFetcher(ports, agent.engine, agent.transport, self._managers, agent.facts)
        self.image_source = self._fetcher

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers of the image streams."""
        return [*self._streams.handlers(), handle(RECEIVE, self._fetcher.accept)]

    def _managers(self) -> list[tuple[str, str]]:
        return [(node_id, self._session.dial_address(address)) for node_id, address in self._session.managers]
