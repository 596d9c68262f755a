"""A planner harness with pushed images."""

import json
from typing import Any

from swarmpy.model import commands as c
from swarmpy.model.objects import Blob, Image
from swarmpy.model.specs import ContainerSpec
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.levels import FEATURE_LEVEL
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node, spec

A, B, C = "a" * 64, "b" * 64, "c" * 64


class Cluster(PlanHarness):
    def __init__(self, **node: Any) -> None:
        super().__init__(make_node("w1", feature_level=FEATURE_LEVEL, **node))

    def submit(self, command: c.AnyCommand) -> None:
        self.put(*admit(self.now, self.state, command, {}, RULES)[0])
        self.plan()

    def push(self, image_id: str, name: str = "app") -> None:
        image = Image(id=image_id, os="linux", architecture="amd64", layers=(Blob(f"sha256:{C}", 1),))
        self.submit(c.RecordImage(image=image, name=name))

    def run(self, image: str) -> None:
        self.submit(c.CreateService(id="s", spec=spec("s", image=image)))

    def change(self, image: str = "", rollback: str = "") -> None:
        """Send the stored spec back, as clients do."""
        service = self.state.services["s"]
        raw = json.loads(service.spec)
        raw["TaskTemplate"]["ContainerSpec"]["Image"] = image or self.container.image
        self.submit(
            c.UpdateService(service="s", version=service.version, spec=json.dumps(raw), rollback=rollback)
        )

    def prune(self) -> list[str]:
        self.submit(c.PruneImages(ids=(A, B, C)))
        return [image.id for image in self.state.images]

    @property
    def container(self) -> ContainerSpec:
        return self.state.services["s"].view.task_template.container
