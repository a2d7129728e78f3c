"""Microversion negotiation through the `OpenStack-API-Version: SERVICE x.y` header. Pure.

This follows the API working group's guideline. No header selects the lowest version, and `latest`
the highest. Several services may share the header, separated by commas. A malformed version returns
400 and an unsupported one 406. The response names the version used.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from core.api.fault import Fault, bad_request

HEADER = "openstack-api-version"
VERSION = re.compile(r"([1-9][0-9]{0,3})\.(0|[1-9][0-9]{0,3})")

Version = tuple[int, int]


def version_text(version: Version) -> str:
    """Format a version as text, such as `3.27`."""
    return f"{version[0]}.{version[1]}"


class Microversions(NamedTuple):
    """A service's microversion range; `service` is the type used in the header."""

    service: str
    lowest: Version
    highest: Version

    def negotiate(self, header: str | None) -> Version:
        """Return the microversion that a request header selects.

        Raises:
            Fault: 400 if the version is malformed, or 406 if it is unsupported.
        """
        requested = self._requested(header or "")
        if requested is None:
            return self.lowest
        if requested == "latest":
            return self.highest
        match = VERSION.fullmatch(requested)
        if match is None:
            raise bad_request(f"API Version String '{requested[:80]}' is of invalid format.")
        version = (int(match[1]), int(match[2]))
        if not self.lowest <= version <= self.highest:
            raise Fault(
                406,
                f"Version {requested} is not supported by the API. Minimum is "
                f"{version_text(self.lowest)} and maximum is {version_text(self.highest)}.",
            )
        return version

    def _requested(self, header: str) -> str | None:
        for part in header.split(","):
            service, _, requested = part.strip().partition(" ")
            if service.lower() == self.service:
                return requested.strip()
        return None

    def headers(self, version: Version) -> list[tuple[str, str]]:
        """Return the response headers that report the microversion used."""
        return [
            ("OpenStack-API-Version", f"{self.service} {version_text(version)}"),
            ("Vary", "OpenStack-API-Version"),
        ]
