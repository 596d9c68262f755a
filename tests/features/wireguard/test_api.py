"""`/swarmpy/v1/net/peers`."""

from tests.api.conftest import Rig


async def test_peers_need_wireguard_and_a_known_node(rig: Rig) -> None:
    status, said = await rig.call("GET", "/swarmpy/v1/net/peers")
    assert (status, "--underlay wireguard" in said["message"]) == (409, True)
    assert (await rig.call("GET", "/swarmpy/v1/net/peers?node=nope"))[0] == 404
