"""A scripted ACME server with the behaviours in which Boulder, Let's Encrypt's server, differs from Pebble.

Each one names its place in Boulder's source. Signatures are not checked; Pebble does that.
"""

import json
import time
from collections import Counter
from dataclasses import dataclass

import josepy
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from swarmpy.pki import server_certs

TOKEN = "A" * 43
CHALLENGES = ("dns-persist-01", "tls-alpn-01", "dns-account-01", "dns-01", "http-01")


@dataclass
class Order:
    """An order with its one authorization."""

    host: str
    authorization: str = "pending"
    attempted: str = ""
    reads_left: int | None = None
    """Reads of the order until the validation ends."""
    finalized: bool = False
    chain: str = ""
    downloadable: bool = False

    @property
    def status(self):
        if self.finalized:
            return "valid" if self.downloadable else "processing"
        return {"pending": "pending", "valid": "ready"}.get(self.authorization, "invalid")


def problem(status, kind, detail):
    body = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail, "status": status}
    headers = {"Retry-After": "60"} if status == 500 else {}  # wfe2/wfe.go, sendError
    return web.json_response(body, status=status, headers=headers, content_type="application/problem+json")


class Boulder:
    def __init__(self):
        self.orders: list[Order] = []
        self.validations = self.conflicts = 0
        self.validation_reads = 3
        """How long a validation takes, in reads of its order."""
        self.failure = ""
        """The detail with which validations fail."""
        self.marks_processing = False
        """The feature flag SetAuthzProcessing."""
        self.lagging = False
        """Whether the first read of each object finds nothing (sa/saro.go, lagFactor)."""
        self.broken = set()
        """The endpoints that answer 500."""
        self.registered = False
        self.requests = Counter()
        self._authority = server_certs.create_ca("Boulder", time.time_ns())
        self.app = web.Application()
        self.app.router.add_route("*", "/{endpoint}{rest:.*}", self._handle)

    async def _handle(self, request):
        self._base, endpoint = f"https://{request.host}", request.match_info["endpoint"]
        payload = json.loads(await request.read())["payload"] if request.method == "POST" else ""
        body = json.loads(josepy.b64decode(payload)) if payload else None
        self.requests[request.path] += 1
        if endpoint in self.broken:
            reply = problem(500, "serverInternal", "Error retrieving it")
        elif self.lagging and endpoint in ("order", "authz", "cert") and self.requests[request.path] == 1:
            reply = problem(404, "malformed", "Not found")
        else:
            reply = getattr(self, f"_{endpoint}")(body, *request.match_info["rest"].split("/")[1:])
        reply.headers["Replay-Nonce"] = "AAAA"
        return reply

    def _dir(self, _body):
        names = {"newNonce": "nonce", "newAccount": "account", "newOrder": "place"}
        return web.json_response({name: f"{self._base}/{path}" for name, path in names.items()})

    def _nonce(self, _body):
        return web.Response()

    def _account(self, body):
        """Contacts are checked (policy/pa.go, ValidEmail), but neither stored nor shown."""
        if not self.registered:
            if not body.get("termsOfServiceAgreed"):
                return problem(400, "malformed", "must agree to terms of service")
            for contact in body.get("contact", ()):
                if contact.partition("@")[2] in ("", "example.com", "example.net", "example.org"):
                    return problem(400, "invalidContact", "contact email has forbidden domain")
        self.registered = True
        return web.json_response({"status": "valid"}, headers={"Location": f"{self._base}/account/1"})

    def _place(self, body):
        """An open order is handed out again, and a valid authorization is reused (ra/ra.go, NewOrder)."""
        host = body["identifiers"][0]["value"]
        same = [order for order in self.orders if order.host == host]
        if not same or same[-1].status not in ("pending", "ready"):
            reused = same and same[-1].authorization == "valid"
            self.orders.append(Order(host, "valid", same[-1].attempted) if reused else Order(host))
        return self._show(max(number for number, order in enumerate(self.orders) if order.host == host))

    def _order(self, _body, number):
        order = self.orders[int(number)]
        if order.reads_left is not None and order.authorization == "pending":
            order.reads_left -= 1
            if order.reads_left < 0:
                order.authorization = "invalid" if self.failure else "valid"
        reply = self._show(int(number))
        order.downloadable = order.finalized
        return reply

    def _show(self, number):
        order = self.orders[number]
        body = {
            "status": order.status,
            "identifiers": [{"type": "dns", "value": order.host}],
            "authorizations": [f"{self._base}/authz/{number}"],
            "finalize": f"{self._base}/finalize/{number}",
            "profile": "classic",
            **({"certificate": f"{self._base}/cert/{number}"} if order.status == "valid" else {}),
        }
        return web.json_response(body, headers={"Location": f"{self._base}/order/{number}"})

    def _authz(self, body, number):
        """Once it has ended, only the attempted challenge is listed (sa/model.go, modelToAuthzPB)."""
        order = self.orders[int(number)]
        if body is not None:
            order.authorization = body["status"]
        kinds = [order.attempted] if order.authorization in ("valid", "invalid") else CHALLENGES
        return web.json_response(
            {
                "identifier": {"type": "dns", "value": order.host.removeprefix("*.")},
                "status": order.authorization,
                "challenges": [self._challenge(number, kind) for kind in kinds],
            }
        )

    def _challenge(self, number, kind):
        """It is never `processing`."""
        order = self.orders[int(number)]
        status = order.authorization if order.authorization in ("valid", "invalid") else "pending"
        shown = {"type": kind, "url": f"{self._base}/chall/{number}/{kind}", "status": status}
        if kind != "dns-persist-01":
            shown["token"] = TOKEN
        if status == "invalid":
            shown["error"] = {"type": "urn:ietf:params:acme:error:connection", "detail": self.failure}
        return shown

    def _chall(self, body, number, kind):
        """Each answer starts a validation, or is refused (ra/ra.go, PerformValidation)."""
        order = self.orders[int(number)]
        if body is not None and order.authorization != "valid":
            if order.authorization != "pending":
                return problem(
                    400, "malformed", "Unable to update challenge :: authorization must be pending"
                )
            if order.attempted and self.marks_processing:
                self.conflicts += 1
                return problem(409, "conflict", "Authorization is already being validated")
            self.validations += 1
            if not order.attempted:
                order.attempted, order.reads_left = kind, self.validation_reads
        return web.json_response(self._challenge(number, kind))

    def _finalize(self, body, number):
        """The certificate is issued after the reply (ra/ra.go, AsyncFinalize)."""
        order = self.orders[int(number)]
        if order.status != "ready":
            return problem(403, "orderNotReady", "Order's status is not acceptable for finalization")
        request = x509.load_der_x509_csr(josepy.b64decode(body["csr"])).public_bytes(Encoding.PEM).decode()
        now = time.time_ns()
        order.finalized = True
        order.chain = server_certs.sign(*self._authority, request, now, now + server_certs.INTERNAL_LIFETIME)
        return self._show(int(number))

    def _cert(self, _body, number):
        return web.Response(text=self.orders[int(number)].chain)
