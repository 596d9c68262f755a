"""Autolock on whole simulated nodes, with real encryption on their simulated disks."""

import asyncio
import json
import logging
from collections.abc import Awaitable
from typing import Any

import pytest

from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.agent import journal
from swarmpy.model.commands import CreateFile, UpdateCluster
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, PermissionDenied, Unavailable
from swarmpy.model.ids import raft_member_id
from swarmpy.node import record
from swarmpy.pki.encryption import KEY_FILE, AesGcmEncryptor, DataKeys, KeyStore, PlaintextEncryptor
from swarmpy.pki.errors import LockedError, UnknownKeyError, WrongUnlockKeyError
from swarmpy.pki.identity import IDENTITY_FILE, NodeIdentity
from swarmpy.pki.keyring import FileKeyring
from swarmpy.pki.tokens import parse_unlock_key, unlock_key_text
from swarmpy.ports import InitRequest, JoinRequest, RestoreRequest
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.faults.base import take_down
from tests.node.cluster_harness import ClusterHarness

KEY_1, KEY_2, KEY_3 = (unlock_key_text(bytes([number]) * 32) for number in (1, 2, 3))


@pytest.fixture(autouse=True)
def real_encryption(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use real key files, and let the simulator's durability checks read every node's journal."""
    known: list[bytes] = []
    save = DataKeys.save

    def remember(keys: DataKeys, store: KeyStore) -> None:
        known.extend(keys.keys)
        save(keys, store)

    class AllKeys(PlaintextEncryptor):
        def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
            return AesGcmEncryptor(*known).decrypt(encrypted, aad)

    monkeypatch.setattr(DataKeys, "save", remember)
    monkeypatch.setattr("swarmpy.sim.checkers.raft.PlaintextEncryptor", AllKeys)
    monkeypatch.setattr(
        SimDependencies, "make_encryptor", lambda self, **options: FileKeyring.open(self.disk, **options)
    )


def open_keys(storage: SimStorage, key: str) -> DataKeys | None:
    """Return the data keys if exactly `key` ("" for none) opens the key file."""
    try:
        keys = DataKeys.load(SimDisk(storage), parse_unlock_key(key) if key else None)
    except LockedError, WrongUnlockKeyError:
        return None
    return keys if keys.autolock == bool(key) else None


def read_everything(storage: SimStorage, keys: DataKeys) -> None:
    disk = SimDisk(storage.worst_case_copy())
    membership = record.load(disk)
    assert membership is not None
    NodeIdentity.load(disk, keys.encryptor())
    member = raft_member_id(membership.node_id, membership.generation)
    assert LogStore(disk, "raft", keys.encryptor(), member).open().snapshot is not None


class Harness(ClusterHarness):
    async def call(self, name: str, work: Awaitable[Any]) -> Any:
        async def run() -> Any:
            return await work

        return await self.stage.loop.spawn(self.box(name).process, run())

    async def set_key(self, key: str, on: str = "m1") -> None:
        async def work() -> None:
            cluster = (await self.control(on).read_state()).cluster
            assert cluster is not None
            spec = json.dumps({"EncryptionConfig": {"AutoLockManagers": bool(key)}})
            command = UpdateCluster(version=cluster.version, spec=spec, new_unlock_key=key)
            await self.control(on).submit(command)

        await self.on(on, work)

    async def add_secrets(self, count: int = 25) -> None:
        """Write enough entries for a snapshot."""
        for number in range(count):
            spec = json.dumps({"Name": f"s{number}"})
            command = CreateFile(kind="secret", id=f"{number:025}", spec=spec, data=b"top secret")
            await self.call("m1", self.control("m1").submit(command))
        await self.until(lambda: SimDisk(self.box("m1").storage).list("raft/snapshot"))

    async def settled(self, key: str, *names: str) -> None:
        def done(name: str) -> bool:
            keys = open_keys(self.box(name).storage.worst_case_copy(), key)
            return keys is not None and len(keys.keys) == 1 and self.view(name).state == "active"

        await self.until(lambda: all(map(done, names)), 60)

    async def restart(self, name: str, *, power: bool = False) -> str:
        take_down(self.box(name), power=power)
        return await self.start(name)

    async def start(self, name: str) -> str:
        self.box(name).start()
        await self.until(lambda: self.box(name).program_state.get("joined"))
        return self.view(name).state

    async def unlock(self, name: str, key: str) -> None:
        await self.call(name, self.node(name).unlock(key))

    def files(self, name: str) -> dict[str, bytes]:
        return {path: bytes(file.data) for path, file in self.box(name).storage.live.items()}


def test_locked_manager_reveals_and_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    context = Harness(managers=1, workers=1)
    caplog.set_level(logging.DEBUG, "swarmpy")

    async def scenario() -> None:
        await context.serve(4)
        await context.add_secrets()
        await context.set_key(KEY_1)
        await context.settled(KEY_1, "m1")
        await asyncio.sleep(2)
        running, cluster = (
            context.running(),
            (await context.on("m1", context.control("m1").read_state)).cluster,
        )
        assert await context.restart("w1") == "active"
        assert await context.restart("m1") == "locked"
        files = context.files("m1")
        stored = b"".join(files.values())
        for text in ("top secret", "PRIVATE KEY", KEY_1[9:], cluster.manager_token, '"kek"'):
            assert text.encode() not in stored
        assert journal.load_networks(SimDisk(context.box("m1").storage)).probe_key == b""

        for key in ("", "SWMKEY-1-short", KEY_1[:-1] + "\u00e9", KEY_1 + "A"):
            with pytest.raises(InvalidArgument, match="invalid key string"):
                await context.unlock("m1", key)
        with pytest.raises(PermissionDenied, match="invalid key provided"):
            await context.unlock("m1", KEY_2)
        with pytest.raises(Unavailable, match="swarm unlock"):
            await context.call("m1", context.node("m1").init(InitRequest(force_new_cluster=True)))
        with pytest.raises(Unavailable, match="--force"):
            await context.call("m1", context.node("m1").leave())
        await asyncio.sleep(120)
        assert (context.view("m1").state, context.files("m1"), context.running()) == (
            "locked",
            files,
            running,
        )

        await context.unlock("m1", f" {KEY_1}\n")
        with pytest.raises(FailedPrecondition, match="not locked"):
            await context.unlock("m1", KEY_1)
        await asyncio.sleep(30)
        assert (context.view("m1").state, context.running()) == ("active", running)

        assert await context.restart("m1") == "locked"
        await context.call("m1", context.node("m1").leave(force=True))
        assert (context.view("m1").state, context.files("m1")) == ("inactive", {})
        assert not context.running("m1")

    context.run(scenario)
    assert KEY_1[9:] not in caplog.text
    assert KEY_2[9:] not in caplog.text


def test_each_change_replaces_the_data_key_and_survives_a_crash_at_every_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    context, after_op = Harness(), SimDisk._after_op
    storage = context.box("m1").storage
    copies: list[SimStorage] = []

    def copy_disk(disk: SimDisk, name: str, path: str) -> None:
        after_op(disk, name, path)
        if disk._storage is storage:
            copies.append(storage.worst_case_copy())

    async def scenario() -> None:
        await context.add_secrets()
        monkeypatch.setattr(SimDisk, "_after_op", copy_disk)
        for old, new in (("", KEY_1), (KEY_1, KEY_2), (KEY_2, "")):
            stolen = open_keys(storage, old)
            assert stolen is not None
            copies.clear()
            await context.set_key(new)
            await context.settled(new, "m1")
            assert len(copies) > 10
            for copy in copies:
                keys = open_keys(copy, old) or open_keys(copy, new)
                assert keys is not None
                read_everything(copy, keys)
            with pytest.raises(UnknownKeyError):
                stolen.encryptor().decrypt(context.files("m1")[IDENTITY_FILE])
            old_header = stolen.encryptor().encrypt(b"")[:5]  # the version and key ID of each record
            assert [path for path, data in context.files("m1").items() if old_header in data] == []
        assert json.loads(context.files("m1")[KEY_FILE]).keys() == {"version", "autolock", "keys", "kek"}
        assert await context.restart("m1", power=True) == "active"

    context.run(scenario)


def test_interrupted_rotation_is_completed_after_the_unlock() -> None:
    context = Harness()

    async def scenario() -> None:
        await context.add_secrets()
        await context.set_key(KEY_1)
        await context.settled(KEY_1, "m1")
        await context.set_key(KEY_2)
        while not (keys := open_keys(context.box("m1").storage, KEY_2)):
            await asyncio.sleep(0.00001)
        assert len(keys.keys) == 2
        assert await context.restart("m1") == "locked"
        await context.unlock("m1", KEY_2)
        await context.settled(KEY_2, "m1")
        assert len((await context.on("m1", context.control("m1").read_state)).secrets) == 25

    context.run(scenario)


def test_offline_manager_opens_with_its_last_key_and_catches_up(monkeypatch: pytest.MonkeyPatch) -> None:
    context, rekey = Harness(managers=3), FileKeyring.rekey
    applied: list[str] = []

    async def scenario() -> None:
        take_down(context.box("m3"), power=True)
        await context.set_key(KEY_1)
        assert await context.start("m3") == "active"
        await context.settled(KEY_1, "m1", "m2", "m3")
        take_down(context.box("m3"), power=True)
        for key in (KEY_2, "", KEY_3):
            await context.set_key(key)
            await context.settled(key, "m1", "m2")
        monkeypatch.setattr(FileKeyring, "rekey", lambda self, key: (applied.append(key), rekey(self, key)))
        assert await context.start("m3") == "locked"
        with pytest.raises(PermissionDenied, match="previous key"):
            await context.unlock("m3", KEY_3)
        await context.unlock("m3", KEY_1)
        await context.settled(KEY_3, "m3")
        assert applied == [KEY_3], "replaying the log must not apply the settings in between"

    context.run(scenario)


def test_only_managers_are_locked(monkeypatch: pytest.MonkeyPatch) -> None:
    context, after_op = Harness(managers=1, workers=2), SimDisk._after_op
    exposed: list[str] = []

    def check_disk(disk: SimDisk, name: str, path: str) -> None:
        after_op(disk, name, path)
        files = disk._storage.live
        has_log = any(item.startswith("raft/") for item in files)
        if has_log and not json.loads(files[KEY_FILE].data)["autolock"]:
            exposed.append(f"{name} {path}")

    async def scenario() -> None:
        await context.set_key(KEY_1)
        await context.settled(KEY_1, "m1")
        monkeypatch.setattr(SimDisk, "_after_op", check_disk)
        await context.set_role("w1", "manager")
        await context.call("w2", context.node("w2").leave())
        request = JoinRequest((context.box("m1").address,), context.cluster.tokens["manager"])
        await context.call("w2", context.node("w2").join(request))
        await context.settled(KEY_1, "w1", "w2")
        await asyncio.sleep(10)
        await context.set_role("w1", "worker")
        await context.settled("", "w1")
        assert await context.restart("w1") == "active"

        await context.set_role("w1", "manager")
        await context.settled(KEY_1, "w1")
        await asyncio.sleep(10)
        assert await context.restart("w2") == "locked"
        await context.set_role("w2", "worker")
        await context.unlock("w2", KEY_1)
        await context.settled("", "w2")
        assert exposed == []

    context.run(scenario)


def test_full_disk_is_reported_and_the_change_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    context, replace = Harness(), SimDisk.replace

    def fail_journal(disk: SimDisk, path: str, data: bytes) -> None:
        if path.startswith("raft/journal"):
            raise OSError(28, "No space left on device")
        replace(disk, path, data)

    async def scenario() -> None:
        with monkeypatch.context() as full:
            full.setattr(SimDisk, "replace", fail_journal)
            await context.set_key(KEY_1)
            with pytest.raises(Unavailable, match="No space left"):
                await context.call("m1", context.node("m1").sync_autolock())
            assert "autolock" in context.view("m1").error
            await context.serve(1)
        await context.settled(KEY_1, "m1")

    context.run(scenario)


def test_recovery_keeps_the_unlock_key() -> None:
    context = Harness(managers=3, workers=1)

    async def scenario() -> None:
        forced = InitRequest(force_new_cluster=True, auto_lock=True)
        with pytest.raises(InvalidArgument, match="omit --autolock"):
            await context.call("m1", context.node("m1").init(forced))
        await context.set_key(KEY_1)
        await context.settled(KEY_1, "m1", "m2", "m3")
        backup = await context.on("m1", context.control("m1").read_state)
        take_down(context.box("m2"), power=True)
        take_down(context.box("m3"), power=True)
        assert await context.restart("m1") == "locked"
        await context.unlock("m1", KEY_1)
        await context.call("m1", context.node("m1").init(forced))
        await context.set_key(KEY_2)
        await context.settled(KEY_2, "m1")

        await context.call("w1", context.node("w1").leave())
        take_down(context.box("m1"), power=True)
        # The checkers follow one history, and a restore begins another.
        context.node("w1")._deps._on_log_created = context.cluster._instrument_log = lambda *_: None
        request = RestoreRequest(backup, 0, listen_address=context.box("w1").address)
        await context.call("w1", context.node("w1").restore(request))
        assert await context.restart("w1") == "locked"
        await context.unlock("w1", KEY_1)
        await context.settled(KEY_1, "w1")

    context.run(scenario)
