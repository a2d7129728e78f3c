"""Mutual TLS between nodes: this node's certificate and the peers that it trusts.

Only TLS 1.3 is used. A peer must present a certificate from this installation's CA, with a name in
the membership list. A removed node is rejected as soon as the list changes, including on open
links.

The list is reloaded when its file changes. noded verifies signatures before storing a list, so
other processes do not need the libraries for that.
"""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

from core.errors import Corrupt
from core.rpc.membership import Membership, decode_signed

log = logging.getLogger("ringstack.trust")

AUTHORITY = "authority.crt"
AUTHORITY_KEY = "authority.key"  # Only on the primary node and the controllers.
CERTIFICATE = "node.crt"
KEY = "node.key"
MEMBERSHIP_FILE = "roster.json"


class Trust:
    """The certificates and membership list in a node's `identity` directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._stamp: tuple[int, int] | None = None
        self._membership: Membership | None = None
        self._admitted: frozenset[str] = frozenset()
        self._client: ssl.SSLContext | None = None

    @property
    def exists(self) -> bool:
        """True if this node has a certificate."""
        return (self.directory / CERTIFICATE).exists()

    def membership(self) -> Membership:
        """Return the latest membership list, or raise Corrupt if it is missing or damaged."""
        self.refresh()
        if self._membership is None:
            raise Corrupt("NoRoster", f"{self.directory / MEMBERSHIP_FILE} is missing or damaged")
        return self._membership

    def refresh(self) -> bool:
        """Reload the list if its file has changed, and return True if it was reloaded.

        A damaged file is ignored.
        """
        path = self.directory / MEMBERSHIP_FILE
        try:
            status = path.stat()
            stamp = (status.st_mtime_ns, status.st_ino)
            if stamp == self._stamp:
                return False
            self._stamp = stamp
            membership = decode_signed(path.read_bytes()).roster
        except (OSError, Corrupt) as error:
            log.error("the membership list cannot be read: %s", error)
            return False
        self._membership = membership
        self._admitted = frozenset(member.name for member in membership.members) - frozenset(
            membership.removed
        )
        return True

    def admits(self, name: str | None) -> bool:
        """Return True if the named peer is currently allowed to connect."""
        self.refresh()
        return name in self._admitted

    def server_context(self, *, allow_joining: bool = False) -> ssl.SSLContext:
        """Return a TLS server context; with `allow_joining`, client certificates are optional."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._load(context)
        context.verify_mode = ssl.CERT_OPTIONAL if allow_joining else ssl.CERT_REQUIRED
        context.num_tickets = 0
        return context

    def client_context(self) -> ssl.SSLContext:
        """Return the cached TLS client context."""
        if self._client is None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            # Certificates carry node names, which are checked against the membership list.
            context.check_hostname = False
            self._load(context)
            context.verify_mode = ssl.CERT_REQUIRED
            self._client = context
        return self._client

    def _load(self, context: ssl.SSLContext) -> None:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(self.directory / CERTIFICATE, self.directory / KEY)
        context.load_verify_locations(self.directory / AUTHORITY)


def peer_name(tls: ssl.SSLObject | ssl.SSLSocket | None) -> str | None:
    """Return the node name in the peer's certificate, or None if it presented none."""
    certificate = None if tls is None else tls.getpeercert()
    if not certificate:
        return None
    for part in certificate.get("subject", ()):
        for field in part:
            if field[0] == "commonName":
                return str(field[1])
    return None
