"""Takes the files of a commit through the real loader and the leader's `Deployment`, to a settled release."""

import asyncio
import os
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.git.adapter import loader, sources
from swarmpy.features.git.leader.deployment import Deployment, Site
from swarmpy.features.git.plan import status
from swarmpy.features.git.port import Checkout, GitPorts
from swarmpy.features.stacks.plan.settings import deployment
from swarmpy.model import commands as c
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import FollowSettings, GitRepository, StackGrants
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.sim.fakes.git import SimGit
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.release_harness import Releases


class _Leader:
    def __init__(self, harness):
        self._harness = harness
        self.clock = self
        self.entropy = SimpleNamespace(token=os.urandom)

    def open_stream(self, *_):
        raise Unavailable("the nodes have no agents")

    @property
    def state(self):
        return self._harness.state

    async def read_state(self):
        return self.state

    def now(self):
        return self._harness.now

    async def submit(self, command):
        return self._harness.submit(command)

    async def submit_for(self, _caller, command):
        return self._harness.submit(command)


class _Folder(SimGit):
    @asynccontextmanager
    async def check_out(self, repository, commit, options):
        yield Checkout(loader.load(options)[0], None)


class Commits(Releases):
    """The followed stack "s", whose repository is `folder`."""

    def __init__(self, folder):
        super().__init__()
        self.put(
            Put(
                replace(
                    self.state.cluster, volume_affinity="auto", snapshots=None, feature_level=FEATURE_LEVEL
                )
            )
        )
        self.folder = folder
        self.head = "c0"
        self.follow()

    def follow(self, *added, removed=(), **settings):
        command = c.FollowStack(
            stack="s",
            repository=GitRepository(url="git.test:s"),
            settings=FollowSettings(branch="main", **settings),
            stack_settings=deployment.with_flags(self.state, "s", added, removed),
        )
        self.submit(command)

    def grant(self, *grants):
        self.put(Put(StackGrants(id="s", grants=grants)))

    def push(self, text=None, expected="succeeded", stack="s"):
        """Deploy a commit with this Compose file, or else the last one again. Return its log and error."""
        if text is not None:
            (self.folder / "compose.yaml").write_text(text)
            self.head = f"c{self.state.version}"
        else:
            self.submit(c.RequestPoll(stack="s", redeploy=True))
        heads = dict.fromkeys(("main", "cart"), self.head)
        self.submit(c.RecordPoll(stack="s", at=self.now, heads=heads))
        return self.build(expected, stack)

    def carry_out(self, build):
        site = Site(_Leader(self), "", ADMIT_STEP, GitPorts(_Folder(), SimGit()), None)
        asyncio.run(Deployment(site, build).run())

    def build(self, expected="succeeded", stack="s"):
        """Carry out the stack's last build, from the files in the folder."""
        self.carry_out(status.last_build(self.state, stack))
        self.settle()
        for release in [item for item in self.state.releases if item.awaits_verdict]:
            self.submit(c.JudgeRelease(id=release.id, state="passed"))
            self.settle()
        self.submit(c.SettleBuilds())
        build = status.last_build(self.state, stack)
        output = status.log_of(build) + build.reason
        assert build.state == expected, output
        return output


@pytest.fixture
def commits(tmp_path, monkeypatch):
    folder = tmp_path / "checkout"
    folder.mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(loader, "DIRECTORY", str(folder))
    monkeypatch.setattr(sources, "CHECKOUT", str(folder))
    (tmp_path / "empty").touch()
    monkeypatch.setattr(loader, "EMPTY_FILE", str(tmp_path / "empty"))
    return Commits(folder)
