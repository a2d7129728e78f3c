"""Handling of `X-Forwarded-*` headers, trusted only from configured proxies."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from functools import lru_cache

from core.errors import Refused
from core.http.message import Request, header_text

SCHEMES = frozenset({"http", "https"})


class TrustedProxies:
    """The addresses and networks whose X-Forwarded-For, -Proto and -Host are trusted.

    The constructor raises Refused for an entry that is not an address or network.
    """

    def __init__(self, networks: Sequence[str] = ()) -> None:
        try:
            self._networks = [ipaddress.ip_network(network, strict=False) for network in networks]
        except ValueError as error:
            raise Refused("BadNetwork", f"not an address or a network: {error}") from None
        self.trusts = lru_cache(maxsize=1024)(self._trusts)

    def _trusts(self, address: str) -> bool:
        """Return True if the address belongs to a trusted proxy."""
        if not self._networks:
            return False
        try:
            parsed = ipaddress.ip_address(address)
        except ValueError:
            return False
        mapped = parsed.ipv4_mapped if isinstance(parsed, ipaddress.IPv6Address) else None
        return any((mapped or parsed) in network for network in self._networks)

    def apply(self, request: Request) -> None:
        """Apply the forwarded address, scheme and host if the peer is a trusted proxy."""
        if not self.trusts(request.peer):
            return
        headers = request.headers
        scheme, host = (
            header_text(headers.get(name, b"")).rpartition(",")[2].strip()
            for name in (b"x-forwarded-proto", b"x-forwarded-host")
        )
        if scheme.lower() in SCHEMES:
            request.scheme, request.tls_version = scheme.lower(), ""
        if host:
            headers[b"host"] = host.encode("latin-1", "replace")
        request.peer = (
            self._client(header_text(headers.get(b"x-forwarded-for", b""))) or request.peer
        )

    def _client(self, forwarded_for: str) -> str:
        """Return the rightmost address that is not a trusted proxy.

        Entries to its left were supplied by the client and cannot be trusted.
        """
        for entry in reversed([part.strip() for part in forwarded_for.split(",")]):
            try:
                address = str(ipaddress.ip_address(entry.strip("[]")))
            except ValueError:
                return ""
            if not self.trusts(address):
                return address
        return ""
