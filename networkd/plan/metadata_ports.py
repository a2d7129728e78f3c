"""Who asks for metadata: the port that has an address in a network. Pure."""

from __future__ import annotations

from networkd.contract import SERVICE, HostState
from networkd.plan import values


class MetadataPorts:
    """Guests' ports by network and address."""

    def __init__(self, state: HostState) -> None:
        self._ports: dict[tuple[str, str], str] = {}
        for network in state.networks:
            for port in network.ports:
                if port.owner and not port.owner.startswith(SERVICE):
                    for one in port.addresses:
                        self._ports[network.id, one.address] = port.id

    def owner(self, network: str, address: str) -> str | None:
        """The port with that address in that network."""
        try:
            plain = values.address(address.partition("%")[0])
        except ValueError:
            return None
        return self._ports.get((network, plain))
