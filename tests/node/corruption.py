"""Checks that corruption of a manager's files is detected: `python -m tests.node.corruption --count 2000`.

The journal, snapshot, data key, identity, membership record and the agent's tasks and networks are written by
the production code. One file is corrupted and all are read back: each must be unchanged or rejected. The
journal is not truncated and its last write is not corrupted, because that is indistinguishable from a torn
write (docs/reference/reliability.md).
"""

import argparse
import copy
import logging
import random
import sys
from collections import Counter
from collections.abc import Callable

from swarmpy.adapters.raft.entries import REGULAR
from swarmpy.adapters.raft.storage.frames import CorruptError
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.agent import journal as agent_journal
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask, ManagerPeer
from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.objects import TaskStatus
from swarmpy.node import record
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.encryption import AesGcmEncryptor, DataKeys
from swarmpy.pki.errors import PkiError
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from tests.adapters.raft.journals import KEY, with_snapshot
from tests.report import RELIABILITY, Report, add_write_option

NOW = 1_700_000_000_000_000_000
PAGE = 512
DETECTION_ERRORS = (CorruptError, PkiError, ValueError, OSError)
EMPTY_AGENT_STATE = (agent_journal.SavedState(), agent_journal.SavedNetworks())
"""The agent's empty state, which it falls back to. The leader then resends everything."""

Content = dict[str, object]
"""Each reader's result, or the exception that it raised."""
Damage = Callable[[bytearray, random.Random, int], None]
"""Corrupts the data within its first `end` bytes."""


def _bit(data: bytearray, rng: random.Random, end: int) -> None:
    data[rng.randrange(end)] ^= 1 << rng.randrange(8)


def _byte(data: bytearray, rng: random.Random, end: int) -> None:
    data[rng.randrange(end)] = rng.randrange(256)


def _zeros(data: bytearray, rng: random.Random, end: int) -> None:
    at = rng.randrange(end) // PAGE * PAGE
    stop = min(at + PAGE, end)
    data[at:stop] = bytes(stop - at)


def _noise(data: bytearray, rng: random.Random, end: int) -> None:
    at = rng.randrange(end)
    stop = min(at + rng.randint(1, 64), end)
    data[at:stop] = rng.randbytes(stop - at)


def _moved(data: bytearray, rng: random.Random, end: int) -> None:
    """Copy one range over another."""
    size = rng.randint(1, min(PAGE, end))
    source, target = rng.randrange(end - size + 1), rng.randrange(end - size + 1)
    data[target : target + size] = data[source : source + size]


def _truncated(data: bytearray, rng: random.Random, end: int) -> None:
    del data[rng.randrange(end) :]


def _repeated(data: bytearray, rng: random.Random, end: int) -> None:
    at = rng.randrange(end)
    data[at:at] = data[at : at + rng.randint(1, PAGE)]


KINDS: dict[str, Damage] = {
    "bit": _bit, "byte": _byte, "zeroed page": _zeros, "noise": _noise, "moved": _moved, "cut": _truncated,
    "repeated": _repeated,
}  # fmt: skip


class Disk:
    """A manager's intact disk."""

    def __init__(self) -> None:
        written, _ = with_snapshot()
        self.platter = written.platter
        self.last_write = self._go_on(written.store())
        disk = SimDisk(self.platter)
        keys = DataKeys.create(disk)
        authority = CertificateAuthority.create(NOW)
        key, csr = make_key_and_csr()
        certificate = authority.issue(csr, "m1", "manager", "c1", NOW)
        NodeIdentity(certificate, key, authority.cert_pem).save(disk, keys.encryptor())
        record.save(disk, record.MembershipRecord(
            node_id="m1", cluster_id="c1", listen="0.0.0.0:2377", advertise="192.0.2.1:2377",
            managers=(("m1", "192.0.2.1:2377"), ("m2", "192.0.2.2:2377")), has_log=True,
        ))  # fmt: skip
        tasks = tuple(
            agent_journal.SavedTask(
                AssignedTask(id=f"t{n}", service_id="s1", service_name="web", slot=n, node_id="m1",
                         template='{"ContainerSpec":{"Image":"web:1"}}', endpoint="{}", desired=TaskState.RUNNING),
                TaskStatus(state=TaskState.RUNNING, at=NOW, message="started"),
            )
            for n in range(5)
        )  # fmt: skip
        agent_journal.save(
            disk, agent_journal.SavedState(tasks=tasks, managers=(ManagerPeer("m2", "192.0.2.2:2377"),))
        )
        ends = tuple(
            Endpoint(id=f"t{n}", name=f"web.{n}", service_id="s1", node_id="m1", vtep="192.0.2.1",
                     mac=f"02:00:00:00:00:0{n}", addresses=(f"10.0.1.{n + 3}",), serving=True)
            for n in range(5)
        )  # fmt: skip
        table = NetworkTable(id="n1", name="front", vni=4097, mtu=1450, subnets=("10.0.1.0/24",),
                      gateways=("10.0.1.1/24",), endpoints=ends)  # fmt: skip
        agent_journal.save_networks(
            disk, agent_journal.SavedNetworks(tables={"n1": table}, probe_key=b"k" * 32)
        )
        self.whole = read(self.platter)
        self.paths = sorted(self.platter.live)

    def _go_on(self, store: LogStore) -> dict[str, int]:
        """Append entries after the snapshot, and return the offset of the last write in its file."""
        journal = Journal(store.open().image)
        sizes: dict[str, int] = {}
        for number in range(6):
            sizes = {path: len(file.data) for path, file in self.platter.live.items()}
            journal.add(REGULAR + b"more %d " % number * 60, journal[-1][1] + 1, 1)
            batch = journal.take_batch()
            assert batch is not None
            store.write(batch)
        grown = [path for path, file in self.platter.live.items() if len(file.data) != sizes.get(path)]
        assert len(grown) == 1
        return {grown[0]: sizes.get(grown[0], 0)}

    def damaged(self, rng: random.Random) -> tuple[str, str, SimStorage]:
        """Return (file, kind of corruption, corrupted copy of the disk)."""
        while True:
            path, kind = rng.choice(self.paths), rng.choice(list(KINDS))
            journal = path.startswith("raft/journal/")
            other = copy.deepcopy(self.platter)
            data = other.live[path].data
            end = self.last_write.get(path, len(data))
            if (journal and kind == "cut") or not end:
                continue
            before = bytes(data)
            KINDS[kind](data, rng, end)
            if bytes(data) != before:
                return path, kind, other


def read(platter: SimStorage) -> Content:
    """Read every file with the code that reads it at startup."""
    disk = SimDisk(platter)
    readers: dict[str, Callable[[], object]] = {
        "log": lambda: _log(LogStore(disk, "raft", AesGcmEncryptor(KEY), "m1")),
        "key": lambda: DataKeys.load(disk),
        "identity": lambda: _checked(NodeIdentity.load(disk, DataKeys.load(disk).encryptor())),
        "record": lambda: record.load(disk),
        "tasks": lambda: agent_journal.load(disk),
        "networks": lambda: agent_journal.load_networks(disk),
    }
    found: Content = {}
    for name, reader in readers.items():
        try:
            found[name] = reader()
        except DETECTION_ERRORS as error:
            found[name] = error
    return found


def _log(store: LogStore) -> object:
    opened = store.open()
    image = opened.image
    return image.term, image.vote, tuple(image.entries), store.read_blob()


def _checked(identity: NodeIdentity) -> NodeIdentity:
    identity.check(NOW + 1)
    return identity


def outcome(whole: Content, found: Content) -> str:
    """Return "detected", "benign" (only unused bytes changed), or a description of the corrupt data
    served.
    """
    noticed = False
    for name, content in whole.items():
        if isinstance(found[name], Exception) or (
            found[name] in EMPTY_AGENT_STATE and content not in EMPTY_AGENT_STATE
        ):
            noticed = True
        elif found[name] != content:
            return f"SERVED: {name} is {found[name]!r:.300}"
    return "detected" if noticed else "benign"


def campaign(count: int, seed: int) -> tuple[Counter[tuple[str, str]], list[str]]:
    """Return (counts by file and outcome, descriptions of corrupt data served)."""
    rng, disk = random.Random(seed), Disk()
    counted, wrong = Counter[tuple[str, str]](), list[str]()
    for number in range(count):
        path, kind, other = disk.damaged(rng)
        what = outcome(disk.whole, read(other))
        if what.startswith("SERVED"):
            wrong.append(f"damage {number} ({kind} in {path}): {what}")
        counted[path, what.partition(":")[0]] += 1
    return counted, wrong


def main(argv: list[str]) -> int:
    """Run the campaign. Returns 0 if all corruption was detected or harmless."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.node.corruption", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--count", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=1)
    add_write_option(parser)
    args = parser.parse_args(argv)
    logging.disable(logging.CRITICAL)
    with Report("tests.node.corruption", write=args.write, page=RELIABILITY) as report:
        counted, wrong = campaign(args.count, args.seed)
        kinds = sorted({what for _, what in counted})
        print(
            f"| Corrupted file | {' | '.join(kinds)} |",
            f"|---{'|---' * len(kinds)}|",
            *(
                f"| {path} | {' | '.join(f'{counted[path, what]:,}' for what in kinds)} |"
                for path in sorted({path for path, _ in counted})
            ),
            sep="\n",
        )
        report.add(f"Trials: {args.count:,}. Undetected corruptions: {len(wrong) or 'none'}.")
    for line in wrong[:20]:
        print(line)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
