"""Location of the identity service, as seen from one node.

The cluster has one logical identity service. With a shared database (PostgreSQL), every node runs
its own process. Otherwise it runs only on the primary node, and other nodes connect through that
node's daemon.
"""

from __future__ import annotations

from typing import NamedTuple

from core.installation import Config, Installation
from core.rpc.mtls import Trust


class IdentityAddress(NamedTuple):
    """The location of the identity service.

    Attributes:
        here: True if this node runs the service.
        address: The address that clients connect to.
        trust: The TLS trust for a remote address.
    """

    here: bool
    address: str
    trust: Trust | None


def locate_identity_service(installation: Installation, config: Config) -> IdentityAddress:
    """Return the address of the identity service for this node."""
    if config.cluster_listen is None or config.database:
        return IdentityAddress(True, installation.api_socket, None)
    trust = Trust(installation.identity)
    roster = trust.membership()
    primary = roster.member(roster.keeper)
    if primary is None or primary.name == config.node:
        return IdentityAddress(True, installation.api_socket, None)
    return IdentityAddress(False, primary.address, trust)
