"""In-process API for the ports of bare-metal machines on flat networks.

Such a port has the machine's own MAC, and is bound to a host that serves DHCP, TFTP and the boot
relay for it. Every change is part of the caller's transaction.
"""

from __future__ import annotations

import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.fault import faults_as_errors
from core.auth.service_token import SERVICE
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.ports import HOST_ID, VNIC, Ports, PortValues
from networkd.api.resource import target_of, touch
from networkd.contract import BARE_METAL
from networkd.db import networks, ports
from networkd.hostsync import agent_scheduler
from networkd.hostsync.invalidation import changing
from networkd.ipam import quarantine
from networkd.service import Service
from networkd.tables.network import NetworkRow
from networkd.tables.port import PortRow

OWNER = "baremetal:none"  # The `device_owner` of a machine's port that no server owns.


class MachinePortAPI:
    """The part of the Networking API that the bare-metal service uses."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._ports = Ports(service)
        self._context = RequestContext(service.policy, SERVICE)

    async def flat_network(self, db: Connection, name: str) -> NetworkRow:
        """Return the flat network with an ID or name, or raise Refused unless it is unique."""
        table = networks.TABLE
        condition = (table.c.kind == networks.FLAT) & (
            (table.c.id == name) | (table.c.name == name)
        )
        matches = await rows.fetch_all(db, sa.select(table).where(condition))
        if len(matches) != 1:
            text = f"{len(matches)} flat provider networks match '{name[:80]}'; one is required."
            raise Refused("NoFlatNetwork", text)
        return matches[0]

    async def get(self, db: Connection, port_id: str) -> PortRow | None:
        """Return a port without checking access."""
        return await rows.by_id(db, ports.TABLE, port_id)

    async def authorize(self, db: Connection, context: RequestContext, port_id: str) -> NetworkRow:
        """Check that the caller may give a port to a machine, and return the port's network.

        Raises:
            NotFound: The caller cannot see the port.
            Conflict: The port is bound, or belongs to the Networking service.
            Refused: The caller may not update the port.
        """
        caller = context.with_policy(self._service.policy)
        with faults_as_errors():
            row, view = await self._ports.get_with_view(db, caller, port_id)
            self._ports.authorize_update(caller, target_of(view), {"device_id": row["device_id"]})
        if row["host"] or row["device_owner"].startswith(("network:", "Octavia")):
            raise Conflict("PortInUse", f"Port {port_id} is still in use.")
        return await networks.get(db, row["network_id"])

    async def create(self, db: Connection, network: NetworkRow, node_id: str, mac: str) -> str:
        """Create and bind a port that belongs to no project, and return its ID.

        Raises:
            Conflict: No address is free, or another port on the network has the MAC.
            Refused: The network has no IPv4 subnet with DHCP, or no host can serve it.
        """
        subnets = await ports.get_subnets(db, network["id"])
        served = [net["id"] for net in subnets if net["enable_dhcp"] and net["ip_version"] == 4]
        if not served:
            raise Refused("NoDhcp", f"Network {network['id']} has no IPv4 subnet with DHCP.")
        with faults_as_errors():
            request = ports.PortRequest(
                network["id"], OWNER, node_id, "", [{"subnet_id": served[0]}]
            )
            row, _ = await ports.create(db, self._service, request)
        await self.bind(db, row["id"], node_id, mac)
        return row["id"]

    async def bind(self, db: Connection, port_id: str, node_id: str, mac: str) -> None:
        """Give a port a machine's MAC, and bind it to a live host on its physical network.

        Raises:
            NotFound: The port does not exist.
            Conflict: A guest has the port, or another port on the network has the MAC.
            Refused: No host is alive.
        """
        if (row := await self.get(db, port_id)) is None:
            raise NotFound("PortNotFound", f"Port {port_id} could not be found.")
        if row["host"] and row["vnic_type"] != BARE_METAL:
            raise Conflict("PortInUse", f"Port {port_id} is still in use.")
        physical = (await networks.get(db, row["network_id"]))["physical"]
        ranks = await agent_scheduler.host_ranks(db, self._service, [physical])
        if not ranks:
            raise Refused("NoNetworkAgent", "No network agent is alive to serve DHCP.")
        host = min(ranks, key=lambda name: (ranks[name], name != row["host"], name))
        changes: Partial[PortValues] = {HOST_ID: host, VNIC: "baremetal", "mac_address": mac}
        if not row["device_id"] or not row["device_owner"]:
            changes |= {"device_id": node_id, "device_owner": OWNER}
        await self._update(db, row, changes)

    async def unbind(self, db: Connection, port_id: str) -> None:
        """Turn a bound bare-metal port into an unbound normal port with a random MAC.

        The machine's MAC is then free for another port on the network.
        """
        row = await self.get(db, port_id)
        if row is None or row["vnic_type"] != BARE_METAL or not row["host"]:
            return
        changes: Partial[PortValues] = {HOST_ID: ""}
        if row["device_owner"] == OWNER:
            changes |= {"device_id": "", "device_owner": ""}
        await self._update(db, row, changes)
        await self._update(db, await ports.get(db, port_id), {VNIC: "normal", "mac_address": None})
        await quarantine.lift(db, row)

    async def delete(self, db: Connection, port_id: str) -> None:
        """Delete a port if it exists."""
        if (row := await self.get(db, port_id)) is not None:
            with faults_as_errors():
                async with changing(db, self._service, "port", port_id):
                    await self._ports.delete(db, self._context, row)

    async def _update(self, db: Connection, row: PortRow, changes: Partial[PortValues]) -> None:
        with faults_as_errors():
            async with changing(db, self._service, "port", row["id"]):
                await self._ports.update(db, self._context, row, changes)
        await touch(db, self._service, ports.TABLE, row["id"])
