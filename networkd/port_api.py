"""Networks and ports for the services above: functions inside the caller's transaction, as `neutron` is to `nova`.

Every change is a row of the caller's transaction; hosts hear of it once that has been committed. Whoever asks comes as a context, and
Networking's own policy decides. Refusals are those of `core.errors`: NotFound, Conflict, Refused, with a message for the caller's client.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec
import sqlalchemy as sa

from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.api.listing import View
from networkd.api.ports import HOST_ID, Ports, port_view
from networkd.api.resource import own_project, target_of, touch
from networkd.contract import Subnet
from networkd.converters import decoded
from networkd.db import networks, ports, security_groups
from networkd.fault import absent, in_use
from networkd.hostsync import sent_state
from networkd.hostsync.desired_state import subnet_of
from networkd.hostsync.invalidation import changing, tell
from networkd.ipam import quarantine
from networkd.service import Service
from networkd.states import PortEvent
from networkd.tables import network, router
from networkd.tables.port import port_group


class Network(msgspec.Struct, frozen=True):
    """A network as its user sees it. `mtu` is bytes."""

    id: str
    name: str
    mtu: int = 0
    external: bool = False
    subnet_ids: tuple[str, ...] = ()
    port_security: bool = True


class Port(msgspec.Struct, frozen=True):
    """A port. `addresses` are its fixed ones, (subnet id, address); `floating` those that lead to it."""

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
    """What has a port, and where: a server (`compute:ZONE`) on a host; no host while it is shelved."""

    device_id: str
    device_owner: str
    host: str
    hostname: str = ""  # in lower case; becomes the `dns_name` of a port that the device acquires


class PortAPI:
    """Networking for services of the same process."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._ports = Ports(service)

    async def networks(
        self, db: Connection, context: RequestContext, ids: Sequence[str] = ()
    ) -> list[Network]:
        """Those named that the caller may see; without names, all that servers of his project may be put on."""
        asker, table = context.under(self._service.policy), networks.TABLE
        own = table.c.project_id == asker.identity.project_id
        usable = sa.and_(own | table.c.shared, table.c.admin_state_up, ~table.c.external)
        wanted = table.c.id.in_(ids) if ids else usable
        statement = sa.select(table).where(wanted).order_by(table.c.created_us, table.c.id)
        found = [row for row in await rows.fetch_all(db, statement) if networks.may_see(asker, row)]
        return [one for one in await _networks(db, found) if ids or one.subnet_ids]

    async def network(self, db: Connection, network_id: str) -> Network:
        """A network that something is on already, whoever may see it. Raises NotFound."""
        return (await _networks(db, [await networks.get(db, network_id)]))[0]

    async def subnets(self, db: Connection, ids: Collection[str]) -> dict[str, Subnet]:
        """Those of these subnets that are there, by id, whoever may see them."""
        found = await rows.filter_in(db, network.subnet, "id", ids) if ids else []
        return {row["id"]: subnet_of(row) for row in found}

    async def group_ids(
        self, db: Connection, context: RequestContext, names: Sequence[str]
    ) -> list[str]:
        """Ids of security groups of the caller's project by id or name. Raises NotFound, Conflict (several of that name)."""
        asker, table = context.under(self._service.policy), security_groups.TABLE
        statement = sa.select(table).where(
            table.c.project_id == asker.identity.project_id,
            table.c.id.in_(names) | table.c.name.in_(names),
        )
        every = await rows.fetch_all(db, statement)
        held = [row for row in every if asker.may("get_security_group", of=row)]
        return [_group_id(held, name) for name in names]

    async def group_names(
        self, db: Connection, context: RequestContext, ids: Sequence[str]
    ) -> dict[str, str]:
        """Names, by id, of those security groups that the caller may see."""
        asker = context.under(self._service.policy)
        statement = sa.select(security_groups.TABLE).where(security_groups.TABLE.c.id.in_(ids))
        every = await rows.fetch_all(db, statement) if ids else []
        return {row["id"]: row["name"] for row in every if asker.may("get_security_group", of=row)}

    async def groups_of(
        self, db: Connection, context: RequestContext, port_ids: Collection[str]
    ) -> dict[str, set[str]]:
        """Names of the security groups that these ports have and the caller may see, by port."""
        held = port_group.c
        statement = sa.select(held.port_id, held.group_id).where(held.port_id.in_(port_ids))
        pairs = (await db.execute(statement)).all() if port_ids else ()
        names = await self.group_names(db, context, sorted({group_id for _, group_id in pairs}))
        found: dict[str, set[str]] = {port_id: set() for port_id in port_ids}
        for port_id, group_id in pairs:
            if group_id in names:
                found[port_id].add(names[group_id])
        return found

    async def network_names(self, db: Connection, ids: Collection[str]) -> dict[str, str]:
        """Names of networks that somebody is on already, by id."""
        table = network.network
        statement = sa.select(table.c.id, table.c.name).where(table.c.id.in_(ids))
        return (
            {row["id"]: row["name"] for row in await rows.fetch_all(db, statement)} if ids else {}
        )

    async def port(self, db: Connection, context: RequestContext, port_id: str) -> Port:
        """A port that the caller may see. Raises NotFound."""
        _, view = await self._ports.seen(db, context.under(self._service.policy), port_id)
        return (await _ports(db, [view]))[0]

    async def ports(self, db: Connection, port_ids: Sequence[str]) -> list[Port]:
        """Those of these ports that are there, whoever may see them, with the floating addresses that lead to them.

        There is no question for the ports of a device: `device_id` is the word of a port's owner, who may name anybody's server.
        """
        found = await rows.filter_in(db, ports.TABLE, "id", port_ids, "created_us", "id")
        return await _ports(db, await self._ports.shown(db, found)) if found else []

    async def create_port(
        self,
        db: Connection,
        context: RequestContext,
        network_id: str,
        binding: Binding,
        *,
        project_id: str,
        group_ids: Sequence[str] = (),
        address: str = "",
    ) -> Port:
        """A new port of a project, bound already.

        It is made with the caller's rights, so that he gets no more than he may have (an address of his choice in somebody else's
        network, say), and counts against the project's quota. Raises Refused (no address left, quota), NotFound, Conflict.
        """
        asker = context.under(self._service.policy)
        named: Row = {"network_id": network_id, "device_id": binding.device_id}
        if binding.hostname:
            named["dns_name"] = binding.hostname
        if group_ids:
            named["security_groups"] = list(group_ids)
        if address:
            named["fixed_ips"] = [{"ip_address": address}]
        given = {
            **decoded(self._ports.attributes, named, new=True),
            "project_id": own_project(asker, {"project_id": project_id}),
            **_bound(binding),
        }
        (name,) = await self._ports.make(db, asker, [(given, list(named))])
        await tell(db, self._service, "port", name)
        row = await ports.get(db, name)
        addresses = (await ports.addresses_of(db, [name])).get(name, [])
        members = (await ports.groups_of(db, [name])).get(name, [])
        return _port(port_view(row, addresses, members))

    async def bind_port(
        self, db: Connection, context: RequestContext, port_id: str, binding: Binding
    ) -> Port:
        """Give a port to a device on a host, or move it with its device. Raises NotFound, Conflict: another device has it."""
        asker = context.under(self._service.policy)
        row, view = await self._ports.seen(db, asker, port_id)
        taken = row["device_id"] not in {"", binding.device_id}
        if taken and not self._service.env.quirk("port-not-asked"):
            raise in_use("PortInUse", f"Port {port_id} is still in use.")
        self._ports.permit_change(asker, target_of(view), {"device_id": binding.device_id})
        bound = _bound(binding)
        if binding.hostname and row["device_id"] != binding.device_id:
            _check_dns_name(row, binding)
            bound["dns_name"] = binding.hostname
        await self._change(db, asker, row, bound)
        status = view["status"] if binding.host == row["host"] else PortEvent.BOUND.value.to
        return (await _ports(db, [{**view, **bound, "status": status}]))[0]

    async def rename_port(
        self, db: Connection, port_id: str, binding: Binding, hostname: str
    ) -> None:
        """Change the `dns_name` of a device's port from `binding.hostname` to `hostname`.

        Does nothing if the port is gone, belongs to another device, or was renamed by its owner.
        """
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is None or row["device_id"] != binding.device_id:
            return
        if row["dns_name"] in {"", binding.hostname} and row["dns_name"] != hostname:
            await self._change(db, self._own(), row, {"dns_name": hostname})

    async def release_port(
        self, db: Connection, port_id: str, device_id: str, *, let_go: bool = False
    ) -> None:
        """Take a port from a device; nothing when it is gone or another's. Its addresses rest, unless the device has `let_go` of them."""
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is not None and row["device_id"] == device_id:
            unbound = {**_bound(Binding("", "", "")), "dns_name": ""}
            await self._change(db, self._own(), row, unbound)
            if let_go:
                await quarantine.lift(db, row)

    async def delete_port(
        self, db: Connection, port_id: str, device_id: str, *, let_go: bool = True
    ) -> None:
        """Remove the port of a device; nothing when it is gone or another's.

        Its addresses are free at once when the device has `let_go` of them, and rest until its host says so otherwise.
        """
        row = await rows.by_id(db, ports.TABLE, port_id)
        if row is not None and row["device_id"] == device_id:
            async with changing(db, self._service, "port", port_id):
                await self._ports.delete(db, self._own(), row)
            if let_go:
                await quarantine.lift(db, row)

    async def remove_kept(self, db: Connection, host: str, thing_id: str) -> None:
        """Have a host remove a port or router that it keeps although nobody knows of it. Raises Conflict: somebody does."""
        for table in (ports.TABLE, router.router):
            if await rows.by_id(db, table, thing_id) is not None:
                raise in_use("PortInUse", f"{thing_id} is there.")
        await sent_state.remember(db, host, [thing_id])
        await self._service.changes.add(db, [host])

    async def set_groups(
        self, db: Connection, context: RequestContext, port_id: str, group_ids: Sequence[str]
    ) -> None:
        """Put other security groups on a port. Raises NotFound, Refused."""
        asker = context.under(self._service.policy)
        row, view = await self._ports.seen(db, asker, port_id)
        given = {"security_groups": list(group_ids)}
        self._ports.permit_change(asker, target_of(view), given)
        await self._change(db, asker, row, given)

    async def _change(self, db: Connection, asker: RequestContext, row: Row, given: Row) -> None:
        async with changing(db, self._service, "port", row["id"]):
            await self._ports.update(db, asker, row, given)
        await touch(db, self._service, ports.TABLE, row["id"])

    def _own(self) -> RequestContext:
        """What Networking does by itself."""
        return RequestContext(self._service.policy, SERVICE)


def _bound(binding: Binding) -> Row:
    """A binding as attributes of a port."""
    return {
        "device_id": binding.device_id,
        "device_owner": binding.device_owner,
        HOST_ID: binding.host,
    }


def _check_dns_name(port: Row, binding: Binding) -> None:
    """Raise Conflict if the port already has another name, as Nova does (PortNotUsableDNS)."""
    if port["dns_name"] not in {"", binding.hostname}:
        raise in_use(
            "PortNotUsableDNS",
            f"Port {port['id']} not usable for instance {binding.device_id}. Value"
            f" {port['dns_name']} assigned to dns_name attribute does not match instance's"
            f" hostname {binding.hostname}",
        )


def _group_id(held: Sequence[Row], name: str) -> str:
    """The one group that a name or an id means. Raises NotFound, Conflict."""
    fitting = [row["id"] for row in held if row["id"] == name] or [
        row["id"] for row in held if row["name"] == name
    ]
    if not fitting:
        raise absent("Security group", name)
    if len(fitting) > 1:
        raise in_use(
            "NoUniqueMatch",
            f"Multiple security groups found matching '{name[:80]}'. Use an ID to be more specific.",
        )
    return str(fitting[0])


async def _networks(db: Connection, found: Sequence[Row]) -> list[Network]:
    """Networks with their subnets, oldest first."""
    carried = await networks.carried(db)
    subnets: dict[str, list[str]] = {row["id"]: [] for row in found}
    for subnet in await rows.filter_in(
        db, network.subnet, "network_id", subnets, "created_us", "id"
    ):
        subnets[subnet["network_id"]].append(subnet["id"])
    return [
        Network(
            id=row["id"],
            name=row["name"],
            mtu=networks.mtu_of(row, carried),
            external=row["external"],
            subnet_ids=tuple(subnets[row["id"]]),
            port_security=row["port_security_enabled"],
        )
        for row in found
    ]


async def _ports(db: Connection, views: Sequence[View]) -> list[Port]:
    """Ports with the floating addresses that lead to them."""
    names = [view["id"] for view in views]
    leading: dict[str, list[str]] = {}
    for row in await rows.filter_in(db, router.floatingip, "port_id", names, "created_us", "id"):
        leading.setdefault(row["port_id"], []).append(row["floating_ip_address"])
    return [_port(view, leading.get(view["id"], ())) for view in views]


def _port(view: View, floating: Sequence[str] = ()) -> Port:
    return Port(
        id=view["id"],
        network_id=view["network_id"],
        mac=view["mac_address"],
        project_id=view["project_id"],
        device_id=view["device_id"],
        device_owner=view["device_owner"],
        status=view["status"],
        addresses=tuple((one["subnet_id"], one["ip_address"]) for one in view["fixed_ips"]),
        floating=tuple(floating),
        group_ids=tuple(view["security_groups"]),
    )
