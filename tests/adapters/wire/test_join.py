"""Joining over a real transport: a host gets the role that its token grants, or a one-line error."""

import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from swarmpy.adapters.wire import TlsTransport, bootstrap_call, fetch_bundle
from swarmpy.manager.activity import TokenRefusals
from swarmpy.manager.membership.certificates import CertificateService
from swarmpy.model.commands import AnyCommand, JoinNode, Result
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Cluster, Node
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.certs import load_pem
from swarmpy.pki.errors import TokenError, WrongClusterError
from swarmpy.pki.identity import make_key_and_csr
from swarmpy.pki.tokens import make_token
from swarmpy.plan import levels
from swarmpy.ports import RemoteError
from swarmpy.ports.metrics import LeaderCounters
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.adapters.wire.conftest import CLUSTER, NodeFactory, address_of


class FakeEntropy:
    def token(self, size: int) -> bytes:
        return time.monotonic_ns().to_bytes(size, "big")

    def uniform(self, low: float, high: float) -> float:
        return low


class Leader:
    """The certificate service behind a real listener; `commands` holds what it committed."""

    def __init__(self, town: NodeFactory, transport: TlsTransport) -> None:
        self.authority = town.authority
        self.commands: list[AnyCommand] = []
        self.nodes: list[Node] = []
        self.tokens = {role: make_token(town.authority.digest()) for role in ("worker", "manager")}
        self.at = address_of(transport)
        service = CertificateService(self._submit, self._state, town.clock, TokenRefusals(LeaderCounters()))
        transport.on_call("join", service.join)
        transport.on_call("ca.bundle", self._bundle)

    def _state(self) -> ClusterState:
        cluster = Cluster(
            id=CLUSTER,
            root_cert=self.authority.cert_pem.decode(),
            root_key=self.authority.key_pem.decode(),
            worker_token=self.tokens["worker"],
            manager_token=self.tokens["manager"],
        )
        return ClusterState().with_changes([Put(cluster), *map(Put, self.nodes)], 1, 1)

    async def _submit(self, command: AnyCommand) -> Result:
        self.commands.append(command)
        return Result()

    async def _bundle(self, peer, body):  # type: ignore[no-untyped-def]
        return {"bundle": self.authority.cert_pem}

    async def join(self, token: str, csr: bytes, **more: object) -> dict[str, object]:
        body = {"token": token, "csr": csr.decode(), "feature_level": levels.FEATURE_LEVEL, **more}
        return await bootstrap_call(self.at, self.authority.cert_pem, "join", body)


@pytest.fixture
async def leader(town: NodeFactory) -> Leader:
    return Leader(town, await town.server())


def greedy_csr() -> bytes:
    """Return a CSR that claims to be a manager, a CA, another node and the CA's name."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "another cluster"),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "swarm-manager"),
            x509.NameAttribute(NameOID.COMMON_NAME, "m1"),
        ]
    )
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(
            x509.SubjectAlternativeName([x509.DNSName("swarm-ca"), x509.DNSName("m1")]), critical=False
        )
        .sign(key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )


async def test_only_the_key_is_taken_from_csr(leader: Leader) -> None:
    csr = greedy_csr()
    reply = await leader.join(
        leader.tokens["worker"], csr, role="manager", node_id="m1", cluster_id="x", hostname="h" * 5000
    )
    given = load_pem(str(reply["certificate"]).encode())
    assert (given.role, given.cluster_id) == ("worker", CLUSTER)
    assert given.node_id == reply["node_id"] != "m1"
    assert given.names == {"swarm-worker", given.node_id}
    cert = x509.load_pem_x509_certificate(str(reply["certificate"]).encode())
    assert cert.public_key() == x509.load_pem_x509_csr(csr).public_key()
    assert not cert.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    (command,) = leader.commands
    assert isinstance(command, JoinNode)
    assert (command.role.api_name, len(command.hostname)) == ("worker", 253)


BAD_TOKENS = {
    "none": ("", "invalid join token"),
    "noise": ("SWMTKN-1-x-y", "invalid join token"),
    "newline": ("{worker}\n", "invalid join token"),
    "capitals": ("{WORKER}", "invalid join token"),
    "rotated": ("{rotated}", "not current"),
    "other cluster": ("{other}", "belongs to another cluster"),
    "digest of another": ("{mixed}", "belongs to another cluster"),
}


@pytest.mark.parametrize("kind", BAD_TOKENS)
async def test_invalid_tokens_are_rejected(leader: Leader, kind: str) -> None:
    form, message = BAD_TOKENS[kind]
    other = make_token(CertificateAuthority.create(time.time_ns()).digest())
    text = form.format(
        worker=leader.tokens["worker"],
        WORKER=leader.tokens["worker"].upper(),
        rotated=make_token(leader.authority.digest()),
        other=other,
        mixed=other.rpartition("-")[0] + "-" + leader.tokens["worker"].rpartition("-")[2],
    )
    with pytest.raises(RemoteError, match=message) as refused:
        await leader.join(text, make_key_and_csr()[1])
    assert refused.value.code == "InvalidArgument"
    assert "\n" not in refused.value.message
    for token in leader.tokens.values():
        assert token.rpartition("-")[2] not in refused.value.message, "a refusal never helps to guess"
    assert leader.commands == []
    # The joining host detects the wrong cluster before it sends the secret.
    if message != "not current":
        with pytest.raises(TokenError) as known:
            await fetch_bundle(leader.at, text)
        assert isinstance(known.value, WrongClusterError) is (message == "belongs to another cluster")


@pytest.mark.parametrize("field", ["token", "csr", "address", "hostname", "availability", "data_address"])
@pytest.mark.parametrize("value", [None, 7, b"bytes", ["list"], {"a": 1}])
async def test_fields_with_wrong_types(leader: Leader, field: str, value: object) -> None:
    body = {"token": leader.tokens["worker"], "csr": make_key_and_csr()[1].decode(), field: value}
    body["feature_level"] = levels.FEATURE_LEVEL
    with pytest.raises(RemoteError, match=f"{field} must be a string"):
        await bootstrap_call(leader.at, leader.authority.cert_pem, "join", body)
    assert leader.commands == []


async def test_a_node_before_the_previous_release_cannot_join(leader: Leader) -> None:
    token, csr = leader.tokens["worker"], make_key_and_csr()[1]
    with pytest.raises(RemoteError, match="too old for this cluster"):
        await leader.join(token, csr, feature_level=levels.PREVIOUS_LEVEL - 1)
    assert leader.commands == []
    await leader.join(token, csr, feature_level=levels.PREVIOUS_LEVEL)
    assert len(leader.commands) == 1


async def test_data_path_address_is_validated(leader: Leader) -> None:
    await leader.join(leader.tokens["worker"], make_key_and_csr()[1], data_address="198.51.100.7")
    await leader.join(leader.tokens["worker"], make_key_and_csr()[1])
    assert [command.data_address for command in leader.commands] == ["198.51.100.7", ""]  # type: ignore[union-attr]
    for text in ("eth0", "0.0.0.0", "10.0.0.1:4789", "x" * 5000):
        with pytest.raises(RemoteError, match="invalid data path address") as refused:
            await leader.join(leader.tokens["worker"], make_key_and_csr()[1], data_address=text)
        assert (refused.value.code, len(refused.value.message) < 200) == ("InvalidArgument", True)
    assert len(leader.commands) == 2


async def test_each_token_grants_its_role_only(leader: Leader) -> None:
    for role, token in leader.tokens.items():
        reply = await leader.join(token, make_key_and_csr()[1])
        assert load_pem(str(reply["certificate"]).encode()).role == role == reply["role"]


async def test_demoted_node_cannot_regain_role_by_rejoining(leader: Leader) -> None:
    csr = make_key_and_csr()[1]
    given = await leader.join(leader.tokens["manager"], csr)
    leader.nodes = [Node(id=str(given["node_id"]), spec="{}", role=Role.MANAGER)]
    assert (await leader.join(leader.tokens["manager"], csr))["node_id"] == given["node_id"]
    leader.nodes = [Node(id=str(given["node_id"]), spec="{}", role=Role.WORKER)]
    with pytest.raises(RemoteError, match="joined as a manager, but its role has since changed"):
        await leader.join(leader.tokens["manager"], csr)


async def test_refused_token_is_logged_without_the_token(
    leader: Leader, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(RemoteError):
        await leader.join(make_token(leader.authority.digest()), greedy_csr())
    lines = [record.getMessage() for record in caplog.records if record.name == "swarmpy.audit"]
    assert lines == ["join token refused: address=127.0.0.1 reason=invalid-or-rotated"]
