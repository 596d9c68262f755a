"""Root CA rotation in the API: the `CAConfig` of a swarm update, and the progress of a rotation."""

import asyncio

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.model.objects import Cluster, RootRotation
from swarmpy.model.specs.base import UInt64
from swarmpy.model.specs.defaults import CA_SECRET_FIELDS
from swarmpy.pki import ca, roots, tokens
from swarmpy.pki.errors import PkiError
from swarmpy.plan.cluster import ca_rotation
from swarmpy.state.cluster_state import ClusterState


class RotationRequest(msgspec.Struct, frozen=True):
    """The fields of `CAConfig` that ask for a rotation."""

    cert: str | None = msgspec.field(default=None, name="SigningCACert")
    key: str | None = msgspec.field(default=None, name="SigningCAKey")
    force_rotate: UInt64 | None = msgspec.field(default=None, name="ForceRotate")


def take_request(spec: render.Json, cluster: Cluster) -> RotationRequest:
    """Remove the certificate and key from a swarm spec, so that they are not stored with it.

    A spec without `ForceRotate` keeps the stored counter. Raises HttpError.
    """
    config = spec.get("CAConfig") or {}
    if not isinstance(config, dict):
        return RotationRequest()  # the spec's validation reports it
    request = body.convert(RotationRequest, config)
    config = {name: value for name, value in config.items() if name not in CA_SECRET_FIELDS}
    if counter := request.force_rotate or cluster.view.ca_config.rotations:
        config["ForceRotate"] = counter
    if config or spec.get("CAConfig"):
        spec["CAConfig"] = config
    return request


async def prepare_rotation(
    context: ApiContext, state: ClusterState, cluster: Cluster, request: RotationRequest
) -> RootRotation | None:
    """Generate the secrets of the requested rotation, or return None if none is requested.

    Raises HttpError or FailedPrecondition.
    """
    forced = (request.force_rotate or 0) not in (0, cluster.view.ca_config.rotations)
    if not (forced or request.cert or request.key):
        return None
    if bool(request.cert) != bool(request.key):
        raise HttpError(
            400,
            "CAConfig.SigningCACert and SigningCAKey must be given together: external CAs are not supported",
        )
    target = cluster.root_rotation.new_cert if cluster.root_rotation else cluster.root_cert
    current = ca.CertificateAuthority(cluster.root_cert.encode(), cluster.root_key.encode())
    now = context.clock.now()
    try:
        if request.cert and request.key:  # in a thread, because checking an RSA key can take a second
            cert, key = (text.encode(errors="replace") for text in (request.cert, request.key))
            new = await asyncio.to_thread(roots.load_supplied, cert, key, now)
        else:
            new = ca.CertificateAuthority.create(now)
        if new.cert_pem.decode() == target and not forced:
            return None
        ca_rotation.check_start(state)  # first, as its error says more than the next check's
        roots.check_distinct(current.cert_pem, new.cert_pem)
        return new_rotation(current, new, context.entropy.token)
    except PkiError as error:
        raise HttpError(400, str(error)) from None


def new_rotation(
    current: ca.CertificateAuthority, new: ca.CertificateAuthority, random: tokens.Random
) -> RootRotation:
    """Return a rotation in its first phase, with everything random that later phases need."""
    return RootRotation(
        old_cert=current.cert_pem.decode(),
        new_cert=new.cert_pem.decode(),
        new_key=new.key_pem.decode(),
        endorsement=roots.endorse(current, new.cert_pem),
        worker_token=tokens.make_token(new.digest(), random),
        manager_token=tokens.make_token(new.digest(), random),
        network_seed=random(32).hex(),
    )


class CaApi:
    """Handler for /swarmpy/v1/ca."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/ca", self.status)]

    async def status(self, _request: web.Request) -> web.Response:
        """Report the root certificate, and the rotation in progress if there is one."""
        state = await self._context.control().read_state()
        if state.cluster is None:
            raise HttpError(503, "the cluster is still being initialised; try again")
        rotation = state.cluster.root_rotation
        return render.json_response(
            {"root": state.cluster.root_cert, "rotation": _progress(state, rotation) if rotation else None}
        )


def _progress(state: ClusterState, rotation: RootRotation) -> render.Json:
    return {
        "phase": rotation.phase,
        "digest": f"sha256:{ca.digest(rotation.new_cert.encode()).hex()}",
        "nodes": len(ca_rotation.participants(state)),
        "waiting": [
            {
                "node": node.id,
                "name": node.hostname,
                "state": node.status.state.api_name,
                "advice": ca_rotation.advice(node),
            }
            for node in ca_rotation.waiting_for(state, rotation)
        ],
    }
