"""Key rotation for encrypted networks: schedule, secrecy and distribution."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.agent import journal
from swarmpy.api import render, render_networks
from swarmpy.manager.dispatcher.table_cache import NetworkSync, TableCache
from swarmpy.model import codec
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.network.tables import apply_delta
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.plan.network import key_rotation, tables
from swarmpy.plan.types import run_to_completion
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import SECOND, START, PlanHarness, make_node, spec

HOUR = 3600 * SECOND


def make_harness(*names: str, encrypted: bool = True) -> PlanHarness:
    made = PlanHarness(*(make_node(name, features=("encryption",)) for name in names or ("w1", "w2")))
    made.create_network("plain")
    if encrypted:
        made.create_network("sealed", Options={"encrypted": ""})
    return made


def ring(state: ClusterState) -> KeyRing:
    assert state.cluster is not None
    return state.cluster.network_keys


def test_no_keys_and_no_timer_without_an_encrypted_network() -> None:
    made = make_harness(encrypted=False)
    assert ring(made.state).keys == ()
    assert key_rotation.plan(made.now, made.state) == key_rotation.Plan()


def test_encrypted_network_creates_three_keys_and_a_timer() -> None:
    made = make_harness()
    found = ring(made.state)
    assert [key.number for key in found.keys] == [1, 2, 3]
    assert found.primary_key_number == 2
    assert found.since == made.now
    assert key_rotation.plan(made.now, made.state) == key_rotation.Plan(wake_at=made.now + 12 * HOUR)


def test_rotation_is_due_after_twelve_hours() -> None:
    made = make_harness()
    before = ring(made.state)
    made.advance(12 * 3600 - 1)
    assert ring(made.state) == before
    made.advance(1)
    after = ring(made.state)
    assert after.keys[:2] == before.keys[1:]
    assert [key.number for key in after.keys] == [2, 3, 4]
    assert after.primary_key_number == 3
    assert after.since == made.now
    assert made.causes == ["network keys rotated"]


def test_overdue_rotation_advances_by_one_key() -> None:
    """After a week without a leader, nodes with the old key ring must still be compatible."""
    made = make_harness()
    before = ring(made.state)
    made.advance(7 * 24 * 3600)
    assert ring(made.state).keys[:2] == before.keys[1:]
    made.plan()
    assert ring(made.state).keys[:2] == before.keys[1:]


def test_key_numbers_and_secrets_are_never_reused() -> None:
    """This holds even if the last encrypted network is removed and another is created."""
    made = make_harness()
    seen = set(ring(made.state).keys)
    for day in range(1, 20):
        if day % 3 == 0:
            made.put(Delete("network", "network-sealed"))
            made.plan()
            made.advance(13 * 3600)
            made.create_network("sealed", Options={"encrypted": ""})
        else:
            made.advance(13 * 3600)
        seen |= set(ring(made.state).keys)
    assert len({key.number for key in seen}) == len({key.secret for key in seen}) == len(seen) == 22


def test_state_does_not_reveal_earlier_keys() -> None:
    """Each rotation replaces the seed with a one-way function of the old seed."""
    made = make_harness()
    first = ring(made.state)
    for _ in range(4):
        made.advance(13 * 3600)
    kept = codec.encode(made.state.cluster)
    for key in first.keys:
        assert key.secret.encode() not in kept
    assert first.seed.encode() not in kept


def test_clusters_share_no_secret() -> None:
    one, two = (key_rotation.rotate(KeyRing(seed=seed * 32), 0) for seed in ("00", "01"))
    assert not {key.secret for key in one.keys} & {key.secret for key in two.keys}


@given(st.lists(st.integers(0, 100 * HOUR), max_size=30))
def test_rings_one_rotation_apart_are_compatible(pauses: list[int]) -> None:
    now, old = START, key_rotation.rotate(KeyRing(seed="07" * 32), START)
    for pause in pauses:
        now += pause
        new = key_rotation.rotate(old, now)
        assert {old.primary_key_number, new.primary_key_number} <= {key.number for key in old.keys}
        assert {old.primary_key_number, new.primary_key_number} <= {key.number for key in new.keys}
        old = new


def test_cluster_without_seed_gets_no_keys() -> None:
    made = make_harness()
    made.put(Put(replace(made.state.cluster, network_keys=KeyRing())))
    assert key_rotation.plan(made.now, made.state) == key_rotation.Plan()


# ---------------------------------------------------------------- key distribution


def test_only_nodes_on_an_encrypted_network_get_keys() -> None:
    made = make_harness("w1", "w2")
    for name in ("plain", "sealed"):
        made.create(spec(name, 1, template={
            "Networks": [{"Target": f"network-{name}"}],
            "Placement": {"Constraints": [f"node.hostname=={'w1' if name == 'sealed' else 'w2'}"]},
        }))  # fmt: skip
    known = TableCache(lambda: made.state)
    one = run_to_completion(NetworkSync().next_update(known, "node-w1", 1, full=True))
    two = run_to_completion(NetworkSync().next_update(known, "node-w2", 1, full=True))
    assert one is not None
    assert two is not None
    secret = ring(made.state).keys[1].secret.encode()
    assert secret in codec.encode(one)
    assert [delta.head.name for delta in two.deltas] == ["plain"]
    assert secret not in codec.encode(two)


def test_rotation_reaches_the_nodes() -> None:
    made = make_harness("w1")
    made.create(spec("web", 1, template={"Networks": [{"Target": "network-sealed"}]}))
    known, told = TableCache(lambda: made.state), NetworkSync()
    first = run_to_completion(told.next_update(known, "node-w1", 1, full=True))
    assert first is not None
    assert run_to_completion(told.next_update(known, "node-w1", 2, full=False)) is None
    made.advance(13 * 3600)
    news = run_to_completion(told.next_update(known, "node-w1", 2, full=False))
    assert isinstance(news, NetworkUpdates)
    table = apply_delta(apply_delta(None, first.deltas[0]), news.deltas[0])
    assert (table.keys, table.sending) == (ring(made.state).keys, 3)


def test_keys_are_not_in_the_api_or_on_the_agents_disk() -> None:
    made = make_harness("w1")
    found = ring(made.state)
    authority = CertificateAuthority.create(made.now)
    cluster = replace(made.state.cluster, root_cert=authority.cert_pem.decode())
    shown = repr(render.cluster_with_tokens(cluster))
    shown += repr([render_networks.network(network, {}) for network in made.state.networks])
    assert cluster.id in shown
    disk = SimDisk(SimStorage("seed"))
    table = tables.build_table(made.state, made.state.networks["network-sealed"])
    journal.save_networks(disk, journal.SavedNetworks(tables={"network-sealed": table}))
    assert journal.load_networks(disk).tables["network-sealed"] == replace(table, keys=(), sending=0)
    for word in (found.seed, *(key.secret for key in found.keys)):
        assert word not in shown
        assert word.encode() not in disk.read(journal.NETWORKS_FILE)


def test_mtu_accounts_for_exact_esp_overhead() -> None:
    """ESP pads to a multiple of four bytes, so the underlay MTU is rounded down."""
    made = make_harness("w1")
    made.create(
        spec("web", 1, template={"Networks": [{"Target": "network-sealed"}, {"Target": "network-plain"}]})
    )
    for underlay, plain, sealed in (
        (1500, 1450, 1416),
        (1501, 1451, 1416),
        (1503, 1453, 1416),
        (1504, 1454, 1420),
    ):
        made.set_node("w1", about={"mtu": underlay})
        found = [
            tables.build_table(made.state, made.state.networks[f"network-{name}"]).mtu
            for name in ("plain", "sealed")
        ]
        assert found == [plain, sealed]
        esp = 20 + 8 + 8 + (sealed + 50 - 20) + 2 + 16
        assert esp % 4 == 0
        assert esp <= underlay < esp + 4
