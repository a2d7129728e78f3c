"""The origin of a request that a proxy relays to the API process. Pure."""

from __future__ import annotations

from typing import NamedTuple

ORIGIN = "x-ringstack-origin"


class Origin(NamedTuple):
    """A request's original scheme (`http` or `https`), client address, host and path."""

    scheme: str
    peer: str
    host: str
    path: str

    @property
    def encoded(self) -> str:
        """The origin as a header value."""
        return " ".join((self.scheme, self.peer or "-", self.host, self.path))

    @staticmethod
    def decoded(text: str) -> Origin:
        """Parse an origin from its header value."""
        scheme, peer, host, path = text.split(" ", 3)
        return Origin(scheme, "" if peer == "-" else peer, host, path)
