"""A planner harness that deploys a repository with relative bind sources."""

import json
import shutil
import subprocess

import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.git.adapter import ignored, sources
from swarmpy.features.git.plan import deployment, replacements
from swarmpy.features.stacks.cli.request import describe_stack
from swarmpy.features.stacks.plan.deploy import Survey
from swarmpy.model import bundles, decoding, project_mounts
from swarmpy.model.objects import User
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, service
from tests.plan.volumes.harness import VolumeHarness

USER = User(id="git", name="git@s", role="deployer", stacks=("s",))
DATA = Source(kind="directory", digest="rows")


class Followed(StackHarness):
    def __init__(self, folder, *nodes):
        super().__init__(*nodes)
        self.folder = folder
        self.disks = {}
        self.put(
            Put(USER), Put(replace(self.state.cluster, volume_affinity="auto", feature_level=FEATURE_LEVEL))
        )

    def run_agents(self, **options):
        VolumeHarness.survey(self)
        super().run_agents(**options)

    def commit(self, files=None, *, compose_file="compose.yaml", **mounts):
        """Deploy a repository with these files, and a service with each list of mounts."""
        shutil.rmtree(self.folder, ignore_errors=True)
        services = {name: {"image": f"image-{name}", "volumes": listed} for name, listed in mounts.items()}
        for name, text in {compose_file: json.dumps({"services": services}), **(files or {})}.items():
            path = self.folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if text.startswith("-> "):
                path.symlink_to(text[3:])
            else:
                path.write_text(text)
        project = compose.load([str(self.folder / compose_file)], environ={})
        folders = set()
        if any(name.endswith(".gitignore") for name in files or ()):
            self.git("init", "-q", "--bare")
            folders = ignored.folders(self.folder, self.git)
        body = describe_stack(project, "s", compose.convert(project, "s"), sources.describe(project, folders))
        stack = deployment.checked_stack(self.state, USER, decoding.convert(body, deployment.Request), {})
        found = {
            one.id: dict.fromkeys(stack.replaced_sources, Source()) | self.sources.get(one.hostname, {})
            for one in self.state.nodes
        }
        replacements.check(self.state, stack, Survey(found))
        fields = ("networks", "files", "binds", "remarks", "user", "prune")
        return self.deploy(*stack.services, **{name: getattr(stack, name) for name in fields})

    def git(self, *words, stdin="", also_ok=0):
        command = ["git", f"--git-dir={self.folder}.git", "-c", "core.excludesFile=", *words]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
        assert result.returncode in (0, also_ok), result.stderr
        return result.stdout

    def container(self, name):
        return self.state.service_named(f"s_{name}").view.task_template.container

    def mounts(self, name):
        return {mount.target: mount.source for mount in self.container(name).mounts}

    def files(self, name, target):
        container = self.container(name)
        parts = project_mounts.parts_of(
            container, project_mounts.from_labels(container.labels).bundles[target]
        )
        entries = bundles.unpack(self.state.secrets[part.id].data for part in parts)
        return {entry.path: entry.data.decode() for entry in entries if entry.kind != "directory"}

    def by_hand(self, replicas=1, source="/srv/app/data", target="/data", **fields):
        mount = {"Type": "bind", "Source": source, "Target": target}
        self.sources.setdefault("w1", {source: DATA})
        self.deploy(service("s_db", replicas, mounts=[mount], **fields))

    def import_volume(self, name, hostname="w1"):
        self.put(Put(replace(new_volume(self.state, name, f"node-{hostname}"), unclaimed=True)))


@pytest.fixture
def stack(tmp_path, monkeypatch):
    monkeypatch.setattr(sources, "CHECKOUT", str(tmp_path / "checkout"))
    return Followed(tmp_path / "checkout")


def warnings(steps):
    return "\n".join(text for step in steps for text in step.warnings)
