"""Identification of metadata clients by network and source address. Pure."""

from __future__ import annotations

from networkd.contract import BALANCER_OWNER, SERVICE_OWNER_PREFIX, HostState
from networkd.plan import values


class MetadataPorts:
    """Index of guest ports and bare-metal ports by network and address.

    Bare-metal ports get no metadata, because nothing prevents a machine from spoofing addresses.
    """

    def __init__(self, state: HostState) -> None:
        self._ports: dict[tuple[str, str], str] = {}
        self.machines: dict[tuple[str, str], str] = {}
        self.projects: dict[str, str] = {}  # By port ID.
        for network in state.networks:
            for port in network.ports:
                if port.is_bare_metal:
                    self.machines |= {(network.id, ip.address): port.id for ip in port.addresses}
                elif port.owner and not port.owner.startswith(
                    (SERVICE_OWNER_PREFIX, BALANCER_OWNER)
                ):
                    self.projects[port.id] = port.billed_project_id or port.project_id
                    for fixed_ip in port.addresses:
                        self._ports[network.id, fixed_ip.address] = port.id

    def owner(self, network: str, address: str) -> str | None:
        """Return the ID of the guest port with an address in a network, or None."""
        try:
            canonical = values.address(address.partition("%")[0])
        except ValueError:
            return None
        return self._ports.get((network, canonical))
