"""Labels in swarmpy's namespace that have no effect are admitted with a warning."""

import re
from pathlib import Path

import pytest

from swarmpy.features.stacks.plan import deploy
from swarmpy.plan.admission import label_warnings
from tests.features.rules import ADMIT_STEP
from tests.plan.admission.spec_warnings import create
from tests.plan.harness import PlanHarness, make_node, spec


@pytest.mark.parametrize(
    ("kind", "name", "advice"),
    [
        ("service", "autoscaling", "did you mean the service label io.swarmpy.autoscale?"),
        ("container", "autoscaling", "did you mean the service label io.swarmpy.autoscale?"),
        ("container", "device", "did you mean the container label io.swarmpy.devices?"),
        ("service", "DRAIN-DELAY", "did you mean the service label io.swarmpy.drain-delay?"),
        ("container", "listen-wait", "under deploy.labels"),
        ("service", "xyzzy", "use another prefix"),
    ],
)
def test_a_label_without_effect_gets_a_warning(kind, name, advice):
    stage, labels = PlanHarness(make_node("a")), {f"io.swarmpy.{name}": "1s", "io.swarmpyx.a": "b"}
    container = {"Image": "app:1", "Labels": labels if kind == "container" else {}}
    text = spec("web", template={"ContainerSpec": container}, Labels=labels if kind == "service" else {})
    (warning,) = create(stage, text)
    assert f"{kind} label io.swarmpy.{name} " in warning
    assert advice in warning
    (step,) = deploy.plan(
        stage.now, stage.state, deploy.Stack("s", services=((text, ""),)), "seed", admit=ADMIT_STEP
    )
    assert step.warnings == (warning,)


def test_the_known_labels_are_those_of_the_reference():
    text = (Path(__file__).parents[3] / "docs/reference/daemon.md").read_text()
    rows = re.findall(r"^\| (`io\.swarmpy\.[^|]+`) \| (?!A |The |Cluster |Volume)(\w+)", text, re.MULTILINE)
    places = {label: place for cell, place in rows for label in re.findall(r"`([a-z.-]+)`", cell)}
    documented = {
        label: "container" if place == "Container" else "service" for label, place in places.items()
    }
    automatic = {
        "image": "container",
        "image.platforms": "container",
        "isolated": "container",
        "project-mounts": "container",
        "volumes-from": "container",
        "namespaces-from": "container",
        "built": "service",
        "built-over": "service",
        "private-files": "service",
    }
    assert (
        documented | {f"io.swarmpy.{name}": place for name, place in automatic.items()}
        == label_warnings.KNOWN
    )
