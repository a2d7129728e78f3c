"""Location of the identity service, as seen from one node.

The cluster has one logical identity service. With a shared database (PostgreSQL), every node runs
its own process. Otherwise it runs only on the primary node, and other nodes connect through that
node's daemon.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from core.errors import RingstackError
from core.installation import Config, Installation
from core.rpc.mtls import Trust

if TYPE_CHECKING:
    from core.rpc.link import Link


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


def follow_identity_service(link: Link, installation: Installation) -> None:
    """Make a link to another node's identity service locate the service at each connection.

    `ringstack ha enable` starts the service on every node, and then closes the old connections.
    """

    def locate() -> str:
        try:
            return locate_identity_service(installation, installation.config()).address
        except RingstackError:  # A damaged file must not end the reconnection attempts.
            return link.address

    if not link.is_local:
        link.locate = locate
