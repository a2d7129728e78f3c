"""In-process API for networks and ports, used as `nova` uses `neutron`.

Every change is part of the caller's transaction, and hosts are notified after it commits. The
caller passes a request context, which is checked against Networking's policy. Errors are NotFound,
Conflict and Refused from `core.errors`, with messages meant for the caller's client.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec
import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.visibility import is_admin
from core.auth.service_token import SERVICE
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.listing import View
from networkd.api.ports import HOST_ID, Ports, PortValues, port_view
from networkd.api.resource import pop_owner_project, target_of, touch
from networkd.contract import BARE_METAL, Subnet
from networkd.db import networks, ports, security_groups
from networkd.db.quotas import DEFAULTS, QUOTA
from networkd.fault import in_use, resource_not_found
from networkd.hostsync import sent_state
from networkd.hostsync.desired_state import subnet_of
from networkd.hostsync.invalidation import changing, notify_hosts
from networkd.ipam import quarantine
from networkd.machine_api import MachinePortAPI
from networkd.port_migration import PortMigration
from networkd.service import Service
from networkd.states import PortEvent
from networkd.tables import network, router
from networkd.tables.network import NetworkRow
from networkd.tables.port import PortRow, port_group
from networkd.tables.security_group import SecurityGroupRow


class Network(msgspec.Struct, frozen=True):
    """A network, as returned to other services. `mtu` is in bytes."""

    id: str
    name: str
    mtu: int = 0
    external: bool = False
    subnet_ids: tuple[str, ...] = ()
    port_security: bool = True
    shared: bool = False


class Port(msgspec.Struct, frozen=True):
    """A port.

    `addresses` holds its fixed IPs as (subnet ID, address), and `floating` its associated floating
    IPs.
    """

    id: str
    network_id: str
    mac: str
    project_id: str = ""
    device_id: str = ""
    device_owner: str = ""
    status: str = "DOWN"
    addresses: tuple[tuple[str, str], ...] = ()
    floating: tuple[str, ...] = ()
    group_ids: tuple[str, ...] = ()


class Binding(msgspec.Struct, frozen=True):
    """The device and host of a port, such as a server (`compute:ZONE`).

    The host is empty while the server is shelved.
    """

    device_id: str
    device_owner: str
    host: str
    # Lower case. Becomes the `dns_name` of a port that the device acquires.
    hostname: str = ""


class PortAPI:
    """The Networking API for services in the same process."""

    quota, quota_names = QUOTA, tuple(DEFAULTS)

    def __init__(self, service: Service) -> None:
        self._service = service
        self._ports = Ports(service)
        self.migration = PortMigration(service)
        self.machines = MachinePortAPI(service)

    async def networks(
        self, db: Connection, context: RequestContext, ids: Sequence[str] = ()
    ) -> list[Network]:
        """Return the networks in `ids` that the caller may see.

        Without `ids`, return all networks on which the caller's project can place servers.
        """
        caller, table = context.with_policy(self._service.policy), networks.TABLE
        is_owned = table.c.project_id == caller.identity.project_id
        usable = sa.and_(is_owned | table.c.shared, table.c.admin_state_up, ~table.c.external)
        condition = table.c.id.in_(ids) if ids else usable
        statement = sa.select(table).where(condition).order_by(table.c.created_us, table.c.id)
        visible = [
            row for row in await rows.fetch_all(db, statement) if networks.is_visible(caller, row)
        ]
        return [
            candidate for candidate in await _networks(db, visible) if ids or candidate.subnet_ids
        ]

    async def network(self, db: Connection, network_id: str) -> Network:
        """Return a network without checking access, such as the network of a server's port.

        Raises:
            NotFound: The network does not exist.
        """
        return (await _networks(db, [await networks.get(db, network_id)]))[0]

    async def subnets(self, db: Connection, ids: Collection[str]) -> dict[str, Subnet]:
        """Return those of the given subnets that exist, by ID, without checking access."""
        subnet_rows = await rows.filter_in(db, network.subnet, "id", ids) if ids else []
        return {row["id"]: subnet_of(row) for row in subnet_rows}

    async def usable_network_of(
        self, db: Connection, context: RequestContext, subnet_id: str, project_id: str
    ) -> str | None:
        """Return the ID of a subnet's network if a project may have ports on it, or else None.

        The network must belong to the project or be shared, unless the caller is an administrator.
        """
        if (subnet := await rows.by_id(db, network.subnet, subnet_id)) is None:
            return None
        row = await networks.get(db, subnet["network_id"])
        is_usable = row["project_id"] == project_id or row["shared"]
        caller = context.with_policy(self._service.policy)
        return row["id"] if is_usable or is_admin(caller) else None

    async def group_ids(
        self, db: Connection, context: RequestContext, names: Sequence[str]
    ) -> list[str]:
        """Resolve security group names or IDs in the caller's project to IDs.

        Raises:
            NotFound: No group matches.
            Conflict: Several groups have the name.
        """
        caller, table = context.with_policy(self._service.policy), security_groups.TABLE
        statement = sa.select(table).where(
            table.c.project_id == caller.identity.project_id,
            table.c.id.in_(names) | table.c.name.in_(names),
        )
        candidates = await rows.fetch_all(db, statement)
        visible = [row for row in candidates if caller.is_allowed("get_security_group", of=row)]
        return [_group_id(visible, name) for name in names]

    async def group_names(
        self, db: Connection, context: RequestContext, ids: Sequence[str]
    ) -> dict[str, str]:
        """Return the names of the given security groups that the caller may see, by ID."""
        caller = context.with_policy(self._service.policy)
        group_rows = await rows.filter_in(db, security_groups.TABLE, "id", ids) if ids else []
        return {
            row["id"]: row["name"]
            for row in group_rows
            if caller.is_allowed("get_security_group", of=row)
        }

    async def groups_of(
        self, db: Connection, context: RequestContext, port_ids: Collection[str]
    ) -> dict[str, set[str]]:
        """Return the names of each port's visible security groups, by port ID."""
        membership = port_group.c
        statement = sa.select(membership.port_id, membership.group_id).where(
            membership.port_id.in_(port_ids)
        )
        pairs = (await db.execute(statement)).all() if port_ids else ()
        names = await self.group_names(db, context, sorted({group_id for _, group_id in pairs}))
        by_port: dict[str, set[str]] = {port_id: set() for port_id in port_ids}
        for port_id, group_id in pairs:
            if group_id in names:
                by_port[port_id].add(names[group_id])
        return by_port

    async def network_names(self, db: Connection, ids: Collection[str]) -> dict[str, str]:
        """Return the names of the given networks that exist, by ID, without checking access."""
        table = network.network
        statement = sa.select(table.c.id, table.c.name).where(table.c.id.in_(ids))
        return dict(await rows.fetch_tuples(db, statement)) if ids else {}

    async def port(self, db: Connection, context: RequestContext, port_id: str) -> Port:
        """Return a port that the caller may see, or raise NotFound."""
        _, view = await self._ports.get_with_view(
            db, context.with_policy(self._service.policy), port_id
        )
        return (await _ports(db, [view]))[0]

    async def ports(self, db: Connection, port_ids: Sequence[str]) -> list[Port]:
        """Return the given ports that exist, with floating IPs, without checking access.

        There is deliberately no lookup by device. A port's owner can set `device_id` to any
        server's ID.
        """
        port_rows = await rows.filter_in(db, ports.TABLE, "id", port_ids, "created_us", "id")
        return await _ports(db, await self._ports.render_views(db, port_rows)) if port_rows else []

    async def create_port(  # noqa: PLR0913
        self,
        db: Connection,
        context: RequestContext,
        network_id: str,
        binding: Binding,
        *,
        project_id: str,
        group_ids: Sequence[str] = (),
        address: str = "",
        subnet_id: str = "",
    ) -> Port:
        """Create a port in a project and bind it.

        The caller's permissions apply, so it cannot, for example, choose an address on another
        project's network. The port counts against the project's quota.

        Raises:
            Refused: No address is left, or the quota is exceeded.
            NotFound: The network or a group is not found.
            Conflict: The request conflicts with existing state.
        """
        caller = context.with_policy(self._service.policy)
        body: JsonObject = {"network_id": network_id, "device_id": binding.device_id}
        if binding.hostname:
            body["dns_name"] = binding.hostname
        if group_ids:
            body["security_groups"] = list(group_ids)
        if address or subnet_id:
            fixed_ip = {"ip_address": address, "subnet_id": subnet_id}
            body["fixed_ips"] = [{name: value for name, value in fixed_ip.items() if value}]
        owner = pop_owner_project(caller, {"project_id": project_id})
        values: PortValues = {
            **self._ports.attributes.decode_new(body, owner),
            **_binding_attributes(binding),
        }
        (name,) = await self._ports.create_checked(db, caller, [(values, list(body))])
        await notify_hosts(db, self._service, "port", name)
        row = await ports.get(db, name)
        addresses = await ports.addresses_of(db, name)
        members = (await ports.get_group_ids(db, [name])).get(name, [])
        return _port(port_view(row, addresses, members))

    async def bind_port(
        self, db: Connection, context: RequestContext, port_id: str, binding: Binding
    ) -> Port:
        """Bind a port to a device on a host, or move it with its device.

        Raises:
            NotFound: The port is not found.
            Conflict: Another device has the port.
        """
        caller = context.with_policy(self._service.policy)
        row, view = await self._ports.get_with_view(db, caller, port_id)
        if _is_bound_elsewhere(row["device_id"], binding):
            raise in_use("PortInUse", f"Port {port_id} is still in use.")
        if binding.host and row["vnic_type"] == BARE_METAL:
            raise in_use("PortNotUsable", f"Port {port_id} is for a bare-metal machine.")
        self._ports.authorize_update(caller, target_of(view), {"device_id": binding.device_id})
        bound = _binding_attributes(binding)
        if binding.hostname and row["device_id"] != binding.device_id:
            _check_dns_name(row, binding)
            bound["dns_name"] = binding.hostname
        await self._change(db, caller, row, bound)
        status = view["status"] if binding.host == row["host"] else PortEvent.BOUND.value.to
        return (await _ports(db, [{**view, **bound, "status": status}]))[0]

    async def rename_port(
        self, db: Connection, port_id: str, binding: Binding, hostname: str
    ) -> None:
        """Rename a device's port in DNS from `binding.hostname` to `hostname`.

        Do nothing if the port no longer exists, belongs to another device, or was renamed by its
        owner.
        """
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is None or row["device_id"] != binding.device_id:
            return
        if row["dns_name"] in {"", binding.hostname} and row["dns_name"] != hostname:
            await self._change(db, self._service_context(), row, {"dns_name": hostname})

    async def release_port(
        self, db: Connection, port_id: str, device_id: str, *, released: bool = False
    ) -> None:
        """Unbind a port from a device, such as a server.

        Do nothing if the port no longer exists or belongs to another device. The port's addresses
        are quarantined, unless `released` confirms that the device has stopped using them.
        """
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is not None and row["device_id"] == device_id:
            unbound = _binding_attributes(Binding("", "", ""))
            unbound["dns_name"] = ""
            await self._change(db, self._service_context(), row, unbound)
            if released:
                await quarantine.lift(db, row)

    async def delete_port(
        self, db: Connection, port_id: str, device_id: str, *, released: bool = True
    ) -> None:
        """Delete a device's port.

        Do nothing if it is gone or has another device.

        If `released` is true, its addresses are free immediately. Otherwise they stay quarantined
        until the host confirms their removal.
        """
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is not None and row["device_id"] == device_id:
            async with changing(db, self._service, "port", port_id):
                await self._ports.delete(db, self._service_context(), row)
            if released:
                await quarantine.lift(db, row)

    async def forget_deleted_port(self, db: Connection, port_id: str) -> None:
        """Remove the remaining references to a port, if the port no longer exists."""
        if await rows.by_id(db, ports.TABLE, port_id) is None:
            await ports.delete_port(db, port_id)

    async def remove_retained(self, db: Connection, host: str, resource_id: str) -> None:
        """Order a host to remove a retained port or router that the database lacks.

        Raises:
            Conflict: The port or router exists in the database.
        """
        for table in (ports.TABLE, router.router):
            if await rows.count(db, table, table.c.id == resource_id):
                raise in_use(
                    "PortInUse",
                    f"{resource_id} exists in the database, so it cannot be removed as a "
                    "retained resource.",
                )
        await sent_state.record_sent(db, host, [resource_id])
        await self._service.changes.add(db, [host])

    async def set_groups(
        self, db: Connection, context: RequestContext, port_id: str, group_ids: Sequence[str]
    ) -> None:
        """Replace the security groups of a port.

        Raises:
            NotFound: The port or a group is not found.
            Refused: The change is not allowed.
        """
        caller = context.with_policy(self._service.policy)
        row, view = await self._ports.get_with_view(db, caller, port_id)
        changes: Partial[PortValues] = {"security_groups": list(group_ids)}
        self._ports.authorize_update(caller, target_of(view), changes)
        await self._change(db, caller, row, changes)

    async def _change(
        self, db: Connection, caller: RequestContext, row: PortRow, changes: Partial[PortValues]
    ) -> None:
        async with changing(db, self._service, "port", row["id"]):
            await self._ports.update(db, caller, row, changes)
        await touch(db, self._service, ports.TABLE, row["id"])

    def _service_context(self) -> RequestContext:
        """Return the context for operations that Networking performs on its own behalf."""
        return RequestContext(self._service.policy, SERVICE)


def _binding_attributes(binding: Binding) -> Partial[PortValues]:
    """Convert a binding to port attributes."""
    return {
        "device_id": binding.device_id,
        "device_owner": binding.device_owner,
        HOST_ID: binding.host,
    }


def _is_bound_elsewhere(device_id: str, binding: Binding) -> bool:
    return device_id not in {"", binding.device_id}


def _check_dns_name(port: PortRow, binding: Binding) -> None:
    """Raise Conflict if the port has a `dns_name` that differs from the server's host name.

    Nova raises the same error, PortNotUsableDNS.
    """
    if port["dns_name"] not in {"", binding.hostname}:
        raise in_use(
            "PortNotUsableDNS",
            f"Port {port['id']} not usable for instance {binding.device_id}. Value "
            f"{port['dns_name']} assigned to dns_name attribute does not match instance's "
            f"hostname {binding.hostname}",
        )


def _group_id(group_rows: Sequence[SecurityGroupRow], name: str) -> str:
    """Resolve a group name or ID, raising NotFound if absent or Conflict if ambiguous."""
    matches = [row["id"] for row in group_rows if row["id"] == name] or [
        row["id"] for row in group_rows if row["name"] == name
    ]
    if not matches:
        raise resource_not_found("Security group", name)
    if len(matches) > 1:
        raise in_use(
            "NoUniqueMatch",
            f"Multiple security groups found matching '{name[:80]}'. Use an ID to be more "
            "specific.",
        )
    return matches[0]


async def _networks(db: Connection, network_rows: Sequence[NetworkRow]) -> list[Network]:
    """Convert network rows to `Network` values, with subnets listed oldest first."""
    physical_mtus = await networks.get_physical_mtus(db)
    subnets: dict[str, list[str]] = {row["id"]: [] for row in network_rows}
    for subnet in await rows.filter_in(
        db, network.subnet, "network_id", subnets, "created_us", "id"
    ):
        subnets[subnet["network_id"]].append(subnet["id"])
    return [
        Network(
            id=row["id"],
            name=row["name"],
            mtu=networks.mtu_of(row, physical_mtus),
            external=row["external"],
            subnet_ids=tuple(subnets[row["id"]]),
            port_security=row["port_security_enabled"],
            shared=row["shared"],
        )
        for row in network_rows
    ]


async def _ports(db: Connection, views: Sequence[View]) -> list[Port]:
    """Convert port views to `Port` values with their floating IPs."""
    names = [view["id"] for view in views]
    floating_by_port: dict[str, list[str]] = {}
    for row in await rows.filter_in(db, router.floatingip, "port_id", names, "created_us", "id"):
        floating_by_port.setdefault(row["port_id"] or "", []).append(row["floating_ip_address"])
    return [_port(view, floating_by_port.get(view["id"], ())) for view in views]


def _port(view: View, floating: Sequence[str] = ()) -> Port:
    return Port(
        id=view["id"],
        network_id=view["network_id"],
        mac=view["mac_address"],
        project_id=view["project_id"],
        device_id=view["device_id"],
        device_owner=view["device_owner"],
        status=view["status"],
        addresses=tuple(
            (fixed_ip["subnet_id"], fixed_ip["ip_address"]) for fixed_ip in view["fixed_ips"]
        ),
        floating=tuple(floating),
        group_ids=tuple(view["security_groups"]),
    )
