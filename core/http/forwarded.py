"""What proxies in front of a server say of its clients: believed from the addresses that an operator lists, from nobody else."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from functools import lru_cache

from core.errors import Refused
from core.http.message import Request, header_text

SCHEMES = frozenset({"http", "https"})


class TrustedProxies:
    """Addresses and networks whose X-Forwarded-For, -Proto and -Host count. Raises Refused for what is neither."""

    def __init__(self, networks: Sequence[str] = ()) -> None:
        try:
            self._networks = [ipaddress.ip_network(one, strict=False) for one in networks]
        except ValueError as error:
            raise Refused("BadNetwork", f"not an address or a network: {error}") from None
        self.trusts = lru_cache(maxsize=1024)(self._trusts)

    def _trusts(self, address: str) -> bool:
        """Whether this address is a proxy's."""
        if not self._networks:
            return False
        try:
            found = ipaddress.ip_address(address)
        except ValueError:
            return False
        mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
        return any((mapped or found) in network for network in self._networks)

    def apply(self, request: Request) -> None:
        """Put the client in the place of the proxy that speaks for it, if one does."""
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

    def _client(self, told: str) -> str:
        """The last address that no trusted proxy has: what stands before it was told by the client itself."""
        for one in reversed([part.strip() for part in told.split(",")]):
            try:
                address = str(ipaddress.ip_address(one.strip("[]")))
            except ValueError:
                return ""
            if not self.trusts(address):
                return address
        return ""
