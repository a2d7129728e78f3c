"""What hosts have been told, by version of their state: a report about a version speaks of that alone.

It is remembered for the last few versions of each host and lost with the process; a version that nobody remembers is
taken to have held everything, because what it lacked would be told again soon.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from networkd.contract import HostState

VERSIONS_MAX = 16


class Version(NamedTuple):
    """A state of a host: all its ports and routers, and the number of the last change that was taken into account."""

    things: frozenset[str]
    number: int


class SentVersions:
    """Versions by host, the last one told at the end."""

    def __init__(self) -> None:
        self._hosts: dict[str, OrderedDict[str, Version]] = {}

    def remember(self, state: HostState, number: int) -> None:
        """A host is told a state, or has it already."""
        versions = self._hosts.setdefault(state.host, OrderedDict())
        every = (port for network in state.networks for port in network.ports)
        ports = frozenset(one.id for one in every if one.host == state.host)
        versions[state.version] = Version(ports | state.own, number)
        versions.move_to_end(state.version)
        while len(versions) > VERSIONS_MAX:
            versions.popitem(last=False)

    def _version(self, host: str, version: str) -> Version | None:
        versions = self._hosts.get(host)
        return None if versions is None else versions.get(version)

    def may_know(self, host: str, version: str, port_id: str) -> bool:
        """Whether a host that has done what a version says may have known of a port."""
        found = self._version(host, version)
        return found is None or port_id in found.things

    def things(self, host: str, version: str) -> frozenset[str]:
        """The ports and routers of a version, as far as anybody remembers."""
        found = self._version(host, version)
        return frozenset() if found is None else found.things

    def number(self, host: str, version: str) -> int:
        """Which changes a host that has done a version knows of: all until this one; 0 when nobody remembers."""
        found = self._version(host, version)
        return 0 if found is None else found.number

    def last(self, host: str, version: str) -> frozenset[str] | None:
        """The ports and routers of a version, if it is the last that the host was told."""
        versions = self._hosts.get(host)
        if not versions or next(reversed(versions)) != version:
            return None
        return versions[version].things
