"""Server actions that change a server's security groups and floating IPs."""

from __future__ import annotations

from typing import NotRequired, TypedDict
from urllib.parse import quote

from computed.access import get_authorized_server
from computed.api.base import Resource
from computed.bare_metal import check_action
from computed.db import servers
from computed.fault import error_message
from computed.jobs.devices import get_ports
from computed.rules import API
from computed.schemas import NonEmptyText
from computed.tables.server import ServerRow
from core.api.action import Action
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import IpAddress
from core.api.validation import closed
from core.errors import Conflict, NotFound
from core.json_types import JsonObject
from core.sql.database import Connection

FLOATING_UNTIL = (2, 43)


@closed
class GroupArguments(TypedDict):
    """The name or ID of the security group to add or remove."""

    name: NonEmptyText


@closed
class FloatingIpArguments(TypedDict):
    """The floating IP to add or remove."""

    address: IpAddress
    fixed_address: NotRequired[IpAddress]


class NetworkActions(Resource):
    """Handlers for the security group and floating IP actions."""

    def actions(self) -> list[Action]:
        return [
            Action(
                "addSecurityGroup",
                f"{API}os-security-groups:add",
                self.add_group,
                202,
                GroupArguments,
            ),
            Action(
                "removeSecurityGroup",
                f"{API}os-security-groups:remove",
                self.remove_group,
                202,
                GroupArguments,
            ),
            Action(
                "addFloatingIp",
                f"{API}os-floating-ips:add",
                self.add_floating_ip,
                202,
                FloatingIpArguments,
            ),
            Action(
                "removeFloatingIp",
                f"{API}os-floating-ips:remove",
                self.remove_floating_ip,
                202,
                FloatingIpArguments,
            ),
        ]

    async def add_floating_ip(self, call: ApiRequest) -> None:
        """Associate a floating IP with one of the server's ports (up to 2.43)."""
        fields = call.body_as(FloatingIpArguments)
        row, floating_ip = await self._get_server_and_floating_ip(call, fields["address"])
        if floating_ip is None:
            raise Fault(404, "floating IP not found")
        async with self._database.read() as db:
            nics = await servers.get_nics(db, row["id"])
        fixed_address = fields.get("fixed_address")
        for nic in nics:
            fixed_ips = [
                address["addr"] for address in nic["addresses"] if address["type"] == "fixed"
            ]
            fixed_ips = [
                address
                for address in fixed_ips
                if ":" not in address and fixed_address in {None, address}
            ]
            if nic["port_id"] and fixed_ips:
                change = {"port_id": nic["port_id"], "fixed_ip_address": fixed_ips[0]}
                await self._update_floating_ip(call, floating_ip, change)
                return
        raise bad_request("No fixed IP addresses available: unable to associate floating IP.")

    async def remove_floating_ip(self, call: ApiRequest) -> None:
        """Disassociate a floating IP from the server."""
        row, floating_ip = await self._get_server_and_floating_ip(
            call, call.body_as(FloatingIpArguments)["address"]
        )
        if floating_ip is None:
            raise Fault(404, "floating IP not found")
        async with self._database.read() as db:
            ports = {nic["port_id"] for nic in await servers.get_nics(db, row["id"])}
        if floating_ip.get("port_id") not in ports:
            raise conflict(f"Floating IP is not associated with instance {row['id']}")
        await self._update_floating_ip(call, floating_ip, {"port_id": None})

    async def _get_server_and_floating_ip(
        self, call: ApiRequest, address: str
    ) -> tuple[ServerRow, JsonObject | None]:
        if call.microversion > FLOATING_UNTIL:
            raise Fault(404, "The action is not available in this API microversion.")
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
        path = f"/network/v2.0/floatingips?floating_ip_address={quote(address)}"
        status, body = await self._service.apps.request(call, "GET", path)
        floating_ips = body["floatingips"] if status == 200 else []
        return row, floating_ips[0] if floating_ips else None

    async def _update_floating_ip(
        self, call: ApiRequest, floating_ip: JsonObject, change: JsonObject
    ) -> None:
        path = f"/network/v2.0/floatingips/{floating_ip['id']}"
        status, body = await self._service.apps.request(call, "PUT", path, {"floatingip": change})
        if status >= 300:
            raise bad_request(f"Unable to associate floating IP: {error_message(body)}")

    async def add_group(self, call: ApiRequest) -> None:
        """Add a security group to the server's ports."""
        await self._change_groups(call, add=True)

    async def remove_group(self, call: ApiRequest) -> None:
        """Remove a security group from the server's ports."""
        await self._change_groups(call, add=False)

    async def _change_groups(self, call: ApiRequest, *, add: bool) -> None:
        """Update the groups of all the server's ports and of the server row atomically."""
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            if add:  # Nothing filters the traffic of a bare-metal node.
                check_action(row, "addSecurityGroup")
            group_id = await self._resolve_group_id(db, call, call.body_as(GroupArguments)["name"])
            networks, service_context = self._service.networks, self._service.context()
            remaining_group_ids, was_associated = set[str](), False
            nics = await servers.get_nics(db, row["id"])
            for port in (await get_ports(db, self._service, nics)).values():
                if add and not port.addresses:
                    raise bad_request(
                        "Network requires port_security_enabled and subnet associated."
                    )
                was_associated = was_associated or group_id in port.group_ids
                group_ids = [other_id for other_id in port.group_ids if other_id != group_id]
                group_ids += [group_id] if add else []
                await networks.set_groups(db, service_context, port.id, group_ids)
                remaining_group_ids |= set(group_ids)
            if not add and not was_associated:
                raise Fault(
                    404, f"Security group {group_id} not associated with the instance {row['id']}"
                )
            names = await networks.group_names(db, service_context, sorted(remaining_group_ids))
            groups = sorted(set(names.values()))
            await servers.update(db, self._service, row["id"], security_groups=groups)

    async def _resolve_group_id(self, db: Connection, call: ApiRequest, name_or_id: str) -> str:
        """Return the ID of the requested security group.

        Raises:
            Fault: 404 if there is no such group, or 409 if the name is ambiguous.
        """
        try:
            return (await self._service.networks.group_ids(db, call, [name_or_id]))[0]
        except NotFound as error:
            raise Fault(404, error.message) from None
        except Conflict as error:
            raise conflict(error.message) from None
