"""The order in which snapshots give way on a disk. Sizes are percentages of that disk."""

import random
from collections import Counter

import pytest

from swarmpy.features.snapshots.plan.room import Order, Share, Sizes
from swarmpy.model.objects import Cluster, Snapshot, VolumeSnapshot
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.model.streams.snapshot_store import Refusal
from swarmpy.plan.problem_types import DAY, HOUR
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOW = 20_000 * DAY
RELEASE = "reason=release", "stack=app"


class Disk:
    """Snapshots that share no data. One is named after its volume's letter, and its number in the history."""

    def __init__(self):
        self.manifests, self.parts, self.sizes, self.latest, self.shrunk = [], [], {}, {}, []
        self.removed = set()

    def snapshot(self, *tags, **sizes):
        own = {name: f"{name}{len(self.manifests)}" for name in sizes}
        for name, key in own.items():
            self.sizes[key] = sizes[name]
            part_tags = "volume", f"volume={name}", "node=n"
            self.parts.append(ResticSnapshot(id=key, time=0, host="h", tags=part_tags, directory=name))
        if "reason=replaced" not in tags:
            halved = (name for name in own if name in self.latest)
            self.shrunk += [
                self.latest[one] for one in halved if self.sizes[self.latest[one]] >= 2 * sizes[one]
            ]
            own = self.latest = self.latest | own
        tags += (*(f"of={name}" for name in sizes), *(f"uses={key}" for key in own.values()))
        tags += tuple(f"shrank={key}:s" for key in self.shrunk)
        time = NOW - (100 - len(self.manifests)) * HOUR
        self.manifests.append(ResticSnapshot(id=f"m{time}", time=time, host="h", tags=("manifest", *tags)))

    def give_way(self, ceiling=85, refused=None, size=0):
        """Erase until nothing more is asked for. Return the steps, and the share after them."""
        entries = tuple(
            VolumeSnapshot(name=name, node_id="n", directory=name, taken_at=NOW, retired=name in self.removed)
            for name in self.latest
        )
        run = Snapshot(id="s", state="complete", restic_id="r", volumes=entries)
        state = ClusterState().with_changes([Put(Cluster(id="c")), Put(run)], 1, 1)
        last = {name: self.sizes[key] for name, key in self.latest.items()}
        sizes = Sizes(last, dict.fromkeys(refused or (), size))
        steps = []
        while True:
            used = Counter()
            for item in self.parts:
                used[item.directory] += self.sizes[item.id]
            share = Share(used, 25, ceiling, refused or {})
            step = Order(NOW, state, [*self.parts, *self.manifests], ()).next_step([share], sizes)
            if not step.ids:
                return steps, share
            steps.append(step)
            self.parts = [item for item in self.parts if item.id not in step.ids]


@pytest.fixture
def disk():
    return Disk()


def erased(steps):
    return [key for step in steps for key in step.ids]


def test_nothing_goes_within_the_limit(disk):
    for _ in range(5):
        disk.snapshot(a=5)
    assert disk.give_way()[0] == []


def test_the_middle_goes_first_and_the_oldest_last(disk):
    for _ in range(9):
        disk.snapshot(a=5)
    order = erased(disk.give_way(ceiling=5)[0])
    assert (order[-1], len(order)) == ("a0", 8)


def test_a_wipe_leaves_the_good_snapshot_and_a_history_of_the_new_data(disk):
    disk.snapshot(a=22, b=1)
    for _ in range(4):
        disk.snapshot(a=2, b=1)
    assert disk.give_way()[0] == []
    for _ in range(20):
        disk.snapshot(a=2, b=1)
    steps, share = disk.give_way()
    assert "a0" not in erased(steps)
    assert 37 < share.used <= 40


def test_ways_back_go_last_for_the_application_and_each_is_reported(disk):
    disk.snapshot(a=1, g=1)
    disk.snapshot(a=8)
    disk.snapshot(a=1)
    disk.snapshot(*RELEASE, "release=2", a=1)
    disk.snapshot(*RELEASE, "release=3", a=1)
    disk.snapshot("reason=replaced", a=1)
    disk.snapshot("reason=removed", g=1)
    disk.snapshot(a=1)
    disk.removed.add("g")
    steps, _ = disk.give_way(ceiling=0)
    assert [(*step.ids, *step.lost, *step.unprotected) for step in steps] == [
        ("g0",),
        ("a2",),
        ("a0",),
        ("a3", "a before release 2 of app"),
        ("a5", "a before it was replaced"),
        ("a4", "a before release 3 of app"),
        ("a1", "a before it shrank by half"),
        ("g6", "g before it was removed"),
        ("a7", "a"),
    ]


def test_the_pushed_images_go_before_a_way_back(disk):
    disk.snapshot(*RELEASE, "release=2", a=5)
    disk.snapshot("uses=images", a=5)
    disk.parts.append(ResticSnapshot(id="images", time=0, host="h", tags=("cluster", "images=1")))
    disk.sizes["images"] = 20
    assert disk.give_way()[0] == []
    assert erased(disk.give_way(ceiling=20)[0]) == ["images"]


@pytest.mark.parametrize(("size", "count"), [(4, 3), (30, 0)])
def test_history_makes_room_for_a_refused_upload_unless_that_cannot_fit(disk, size, count):
    for _ in range(6):
        disk.snapshot(a=2)
    steps, _ = disk.give_way(refused={"new": Refusal(3, 13)}, size=size)
    assert len(steps) == count
    assert all(step.is_for_upload for step in steps)


@pytest.mark.parametrize(("size", "lost"), [(10, ["a0"]), (24, [])])
def test_a_way_back_goes_for_an_upload_only_if_that_then_fits(disk, size, lost):
    disk.snapshot(a=20)
    disk.snapshot(a=1)
    assert erased(disk.give_way(refused={"a": Refusal(4, 24)}, size=size)[0]) == lost


@pytest.mark.parametrize("seed", range(200))
def test_no_way_back_goes_while_there_is_room_or_history(disk, seed):
    rng = random.Random(seed)
    precious, before_release = set(), set()
    for number in range(rng.randint(1, 15)):
        name = rng.choice("ab")
        tags = rng.choice([(), (), ("reason=replaced",), (*RELEASE, f"release={number + 1}")])
        disk.snapshot(*tags, **{name: rng.randint(1, 12)})
        if "reason=replaced" in tags:
            precious.add(f"{name}{number}")
        elif tags:
            before_release = {f"{name}{number}"}
    precious |= {*before_release, *disk.shrunk, *disk.latest.values()}
    ceiling = rng.randint(0, 85)
    steps, share = disk.give_way(ceiling)
    assert share.used <= ceiling
    assert all(step.lost or step.unprotected for step in steps if precious.intersection(step.ids))
    if precious.intersection(erased(steps)):
        assert sum(disk.sizes[key] for key in precious) > ceiling
        assert {item.id for item in disk.parts} <= precious


def test_another_volumes_checkpoint_does_not_outdate_the_snapshot_before_an_update(disk):
    disk.snapshot("reason=release", a=5)
    disk.snapshot("reason=replaced", a=5)
    disk.snapshot("reason=release", "release=7", b=5)
    disk.snapshot(a=5, b=5)
    steps, _ = disk.give_way(ceiling=10)
    assert erased(steps)[0] == "a1"
    assert not any(text.endswith(" of ") for step in steps for text in step.lost)
