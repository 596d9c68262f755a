"""Admission of the ACME settings and of routes' certificates, and checks of the secrets that they name."""

from msgspec.structs import replace

from swarmpy.model import acme
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument, OutOfSequence
from swarmpy.model.kinds import SECRET
from swarmpy.model.objects import AcmeAccount, Cluster, Secret, Service
from swarmpy.model.specs.dns_provider import read_dns_provider
from swarmpy.pki.errors import CertificateError
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan.certificates import secret_name
lazy from swarmpy.model.labels.routes import Route
lazy from swarmpy.pki.server_certs import read_bundle


def _update_acme(_now: int, state: ClusterState, command: c.UpdateAcme) -> Admitted:
    cluster = require_cluster(state)
    return [Put(replace(cluster, acme=_account(state, cluster, command)), "ACME settings")], c.Result()


def _create_internal_ca(_now: int, state: ClusterState, command: c.CreateInternalCA) -> Admitted:
    cluster = require_cluster(state)
    created = replace(cluster, internal_ca=command.authority)
    return [] if cluster.internal_ca else [Put(created, "internal CA created")], c.Result()


def _record(_now: int, state: ClusterState, command: c.RecordCertificate) -> Admitted:
    require_cluster(state)
    item = command.certificate
    stored = state.certificates.get(item.id)
    if item.version != (stored.version if stored else 0):
        raise OutOfSequence
    change = Delete("certificate", item.id, "unused") if command.remove else Put(item, "certificate")
    return [change], c.Result(id=item.id)


def _account(state: ClusterState, cluster: Cluster, command: c.UpdateAcme) -> AcmeAccount:
    """Return the account with the command's settings."""
    if command.dns_secret:
        if (secret := state.named(SECRET, command.dns_secret)) is None:
            raise InvalidArgument(f"secret {command.dns_secret} not found: create it first")
        _check_provider(secret)
    old = cluster.acme or AcmeAccount(directory="", key=command.key, thumbprint=command.thumbprint)
    names = ("email", "agreed", "directory", "ca_bundle", "dns_secret", "self_check")
    account = replace(old, **{name: value for name in names if (value := getattr(command, name)) is not None})
    account = replace(
        account, directory=account.directory or acme.DEFAULT_DIRECTORY, revision=old.revision + 1
    )
    if command.agreed is False:
        account = replace(account, email=command.email or "")
    moved = account.directory != old.directory  # a binding is valid at one CA
    if moved or command.eab_key is not None or command.eab_kid not in (None, old.eab_kid):
        account = replace(account, eab_kid=command.eab_kid or "", eab_key=command.eab_key or "")
    try:
        acme.check_settings(command.email, command.directory, command.ca_bundle)
        acme.check_binding(account.eab_kid, account.eab_key)
        if command.email or moved:
            acme.check_account(account.directory, account.email, command.agreed)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    return account


def check_secrets(_now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted) -> Admitted:
    """Raise InvalidArgument if a route or the ACME settings would be left without a suitable secret."""
    changes, _ = admitted
    if isinstance(command, c.RemoveFile) and command.kind == SECRET.name:
        _check_removal(state, state.secrets[command.id])
    for item in (change.item for change in changes if isinstance(change, Put)):
        if isinstance(item, Service):
            _check_service(state, item)
        elif isinstance(item, Secret) and isinstance(command, c.ReviseFile) and item.id == command.new_id:
            _check_revision(state, item)
    return admitted


def _check_service(state: ClusterState, service: Service) -> None:
    old = state.services.get(service.id)
    known = set(old.requested.view.routes if old else ())
    for route in service.requested.view.routes:
        if route.secret and route not in known:
            name = _secret_name(state, service, route)
            if (secret := state.named(SECRET, name)) is None:
                raise InvalidArgument(
                    f"secret {name} of route {route.address} not found: create it with "
                    f"'cat fullchain.pem privkey.pem | swarmpy secret create {name} -'"
                )
            _check_bundle(secret, route.host)


def _check_revision(state: ClusterState, secret: Secret) -> None:
    """Raise InvalidArgument if new content would not suit the routes or ACME settings that use the secret."""
    if _is_dns_secret(state, secret):
        _check_provider(secret)
    for host in _hosts_using(state, secret):
        _check_bundle(secret, host)


def _check_removal(state: ClusterState, secret: Secret) -> None:
    """Raise InvalidArgument if a route or the ACME settings use the secret."""
    if user := user_of(state, secret):
        raise InvalidArgument(f"secret '{secret.name}' is in use by {user}: change that first")


def user_of(state: ClusterState, secret: Secret) -> str:
    """Return the route or setting that uses the secret, or ""."""
    if _is_dns_secret(state, secret):
        return "the cluster's --acme-dns-secret"
    return next((f"route {host}" for host in _hosts_using(state, secret)), "")


def _is_dns_secret(state: ClusterState, secret: Secret) -> bool:
    account = state.cluster.acme if state.cluster else None
    return account is not None and account.dns_secret.lower() == secret.name.lower()


def _hosts_using(state: ClusterState, secret: Secret) -> list[str]:
    return sorted(
        {
            route.host
            for service in state.services
            for route in (*service.view.routes, *service.requested.view.routes)
            if route.secret and _secret_name(state, service, route).lower() == secret.name.lower()
        }
    )


def _secret_name(state: ClusterState, service: Service, route: Route) -> str:
    return secret_name(state, service, route)


def _check_provider(secret: Secret) -> None:
    try:
        read_dns_provider(secret.data)
    except ValueError as error:
        raise InvalidArgument(f"secret {secret.name} does not describe a DNS provider: {error}") from None


def _check_bundle(secret: Secret, host: str) -> None:
    try:
        read_bundle(secret.data, host)
    except CertificateError as error:
        raise InvalidArgument(
            f"secret {secret.name} {error}: it must hold the certificate chain of {host} and its key, as PEM"
        ) from None


COMMANDS = (
    Declaration(c.UpdateAcme, _update_acme),
    Declaration(c.CreateInternalCA, _create_internal_ca),
    Declaration(c.RecordCertificate, _record, audit=ROUTINE),
)
