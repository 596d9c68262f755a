"""Dynamic updates (RFC 2136) with TSIG. A change is one update, with the old set as its prerequisite."""

import dns.asyncquery
import dns.exception
import dns.flags
import dns.inet
import dns.message
import dns.rdatatype
import dns.tsig
import dns.update
from dns.rcode import Rcode

from swarmpy.features.addresses.adapter.dns.base import Records, record_set
from swarmpy.features.addresses.plan.dns_sets import TYPES, RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import AliasError, ConflictError, DnsError

PORT = 53


class Rfc2136Records(Records):
    """Talks to the zone's primary server. Queries are signed too, since the key may select a view."""

    async def read(self) -> RecordSets:
        """Query both types. A wildcard would answer for a missing name, but it meets no prerequisite."""
        in_use = dns.update.UpdateMessage(self.zone)
        in_use.present(f"{self.name}.")
        exists = (await self._send(in_use)).rcode() == Rcode.NOERROR
        sets = dict.fromkeys(TYPES, RecordSet())
        for kind in TYPES:
            reply = await self._send(dns.message.make_query(self.name, kind, flags=0))
            if not reply.flags & dns.flags.AA:
                raise DnsError("the server is not authoritative for the name: check `zones` in the secret")
            if not exists:
                break
            for found in reply.answer:
                if found.rdtype == dns.rdatatype.CNAME:
                    raise AliasError
                sets[kind] = record_set(map(str, found), found.ttl)
        return sets

    async def replace(self, kind: str, old: RecordSet, new: RecordSet) -> None:
        """Send the update, which the server applies atomically."""
        name = f"{self.name}."
        update = dns.update.UpdateMessage(self.zone)
        update.absent(name, "CNAME")  # beside one, the server would ignore the update and report success
        if old.addresses:
            update.present(name, kind, *sorted(old.addresses))
        else:
            update.absent(name, kind)
        update.replace(name, new.ttl, kind, *sorted(new.addresses))
        await self._send(update)

    def _key(self) -> dns.tsig.Key:
        try:
            algorithm, name, secret = self.required("auth_token").split(":")
            key = dns.tsig.Key(name, secret, algorithm)
        except ValueError, dns.exception.DNSException:
            key = None
        if key is None or key.algorithm not in dns.tsig.mac_sizes:
            raise DnsError("auth_token must be ALGORITHM:KEY_NAME:SECRET, as in hmac-sha256:swarmpy:BASE64")
        return key

    async def _send(self, message: dns.message.Message) -> dns.message.Message:
        server = self.required("ddns_server")
        if not dns.inet.is_address(server):
            raise DnsError("ddns_server must be an IP address")
        message.use_tsig(self._key())
        try:
            reply = await dns.asyncquery.tcp(message, server, port=PORT)
        except (dns.exception.DNSException, EOFError) as error:
            raise DnsError(str(error)) from None
        if reply.rcode() in (Rcode.NXRRSET, Rcode.YXRRSET):
            raise ConflictError
        if reply.rcode() not in (Rcode.NOERROR, Rcode.NXDOMAIN):
            raise DnsError(
                f"the server answered {reply.rcode().name}: check that it is the zone's primary server, "
                "and that its update policy lets the key change this name's A and AAAA records"
            )
        if not reply.had_tsig:
            raise DnsError("the server's reply is not signed: check that it has the key")
        return reply
