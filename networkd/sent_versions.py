"""In-memory record of the ports and routers in each desired state sent to a host.

An agent's report names the state version that the agent applied. The report can confirm only the
resources in that version, so the API needs to know the version's contents.

The last `VERSIONS_MAX` versions of each host are kept until the process exits. An unknown version
is assumed to have contained every port, because any port that it lacked would soon be sent.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from networkd.contract import HostState

VERSIONS_MAX = 16


class Version(NamedTuple):
    """A summary of one desired state that was sent to a host.

    `resource_ids` holds its port and router IDs. `number` is the change log position at which the
    state was built.
    """

    resource_ids: frozenset[str]
    number: int


class SentVersions:
    """The recently sent versions of each host, newest last."""

    def __init__(self) -> None:
        self._hosts: dict[str, OrderedDict[str, Version]] = {}

    def record(self, state: HostState, number: int) -> None:
        """Record that a state is being sent to a host, or that the host already has it."""
        versions = self._hosts.setdefault(state.host, OrderedDict())
        all_ports = (port for network in state.networks for port in network.ports)
        ports = frozenset(port.id for port in all_ports if port.host == state.host)
        versions[state.version] = Version(ports | state.local_ids, number)
        versions.move_to_end(state.version)
        while len(versions) > VERSIONS_MAX:
            versions.popitem(last=False)

    def _version(self, host: str, version: str) -> Version | None:
        versions = self._hosts.get(host)
        return None if versions is None else versions.get(version)

    def may_contain(self, host: str, version: str, port_id: str) -> bool:
        """Return True if a version contained a port, or if the version is unknown."""
        sent = self._version(host, version)
        return sent is None or port_id in sent.resource_ids

    def resource_ids(self, host: str, version: str) -> frozenset[str]:
        """Return the ports and routers of a version, or an empty set if it is unknown."""
        sent = self._version(host, version)
        return frozenset() if sent is None else sent.resource_ids

    def number(self, host: str, version: str) -> int:
        """Return the change log position at which a sent state was built, or 0 if it is unknown."""
        sent = self._version(host, version)
        return 0 if sent is None else sent.number

    def last(self, host: str, version: str) -> frozenset[str] | None:
        """Return a version's ports and routers if it is the latest sent, otherwise None."""
        versions = self._hosts.get(host)
        if not versions or next(reversed(versions)) != version:
            return None
        return versions[version].resource_ids
