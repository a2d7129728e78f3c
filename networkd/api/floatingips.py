"""The `/floatingips` API, including port forwarding."""

from __future__ import annotations

import re
from typing import Annotated, Final, Literal, NotRequired, TypedDict

import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.fields import Integer, Uuid
from core.api.paging import by_name
from core.api.validation import between, coerce
from core.api.visibility import is_visible
from core.json_types import JsonObject
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection, changed, record_event
from core.sql.table import Partial
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    Attributes,
    Default,
    TaggedValues,
    Values,
)
from networkd.api.listing import View
from networkd.api.resource import Conditions, Resource, standard_view, touch
from networkd.api.subnets import visible_network
from networkd.contract import Forwarding
from networkd.db import floating_ips, networks, ports
from networkd.db.floating_ips import InternalTarget
from networkd.fault import bad_request, in_use, resource_not_found
from networkd.fields import NULL_AS_EMPTY, Address, DnsDomain, DnsName, FixedIpRequest
from networkd.hostsync import hosts
from networkd.states import ERROR
from networkd.tables import port, router
from networkd.tables.router import FloatingipRow, ForwardingRow

SHIFTED_PORTS_MAX = 1000
PORT_DETAILS: Final = (
    "name",
    "network_id",
    "mac_address",
    "admin_state_up",
    "status",
    "device_id",
    "device_owner",
)


class FloatingIpValues(TaggedValues):
    """The values of a new floating IP."""

    floating_network_id: Annotated[Uuid, CREATE_ONLY]
    floating_ip_address: Annotated[Address | None, Default(None), CREATE_ONLY]
    subnet_id: Annotated[Uuid | None, Default(None), CREATE_ONLY]
    port_id: NotRequired[Uuid | None]
    fixed_ip_address: NotRequired[Address | None]
    dns_name: Annotated[DnsName, NULL_AS_EMPTY, Default(""), CREATE_ONLY]
    dns_domain: Annotated[DnsDomain, NULL_AS_EMPTY, Default(""), CREATE_ONLY]


class FloatingIps(Resource[FloatingipRow, FloatingIpValues]):
    """Request handlers for floating IPs."""

    singular = "floatingip"
    plural = "floatingips"
    path = "/v2.0/floatingips"
    display_name = "Floating IP"
    table = router.floatingip
    sql_columns = by_name(
        table.c.floating_network_id, table.c.floating_ip_address, table.c.port_id, table.c.router_id
    )
    quota = "floatingip"
    attributes = Attributes(
        FloatingIpValues,
        *STANDARD_READ_ONLY,
        "router_id",
        "status",
        "port_details",
        "port_forwardings",
    )

    async def render_views(self, db: Connection, floating_rows: list[FloatingipRow]) -> list[View]:
        """Render floating IPs with their port details and the status that hosts report."""
        port_ids = [row["port_id"] for row in floating_rows if row["port_id"]]
        targets = {
            row["id"]: row
            for part in ports.chunk_ids(port_ids)
            for row in await rows.filter_in(db, port.port, "id", part)
        }
        router_columns = router.router.c
        up = sa.select(router_columns.id).where(
            router_columns.up,
            router_columns.id.in_({row["router_id"] for row in floating_rows} - {None}),
        )
        active_routers = set(await rows.fetch_values(db, up))
        faults = await hosts.faults(db)
        failed_ids = {row["id"] for row in floating_rows if row["id"] in faults}
        forwarded: dict[str, list[View]] = {}
        for part in ports.chunk_ids(row["id"] for row in floating_rows):
            for forwarding in await floating_ips.get_forwardings(db, *part):
                forwarded.setdefault(forwarding["floatingip_id"], []).append(summary(forwarding))
                if forwarding["id"] in faults:
                    failed_ids.add(forwarding["floatingip_id"])
        return [
            {
                **self._view(row, row["router_id"] in active_routers),
                **({"status": ERROR} if row["id"] in failed_ids else {}),
                "port_details": {name: targets[row["port_id"]][name] for name in PORT_DETAILS}
                if row["port_id"] in targets
                else None,
                "port_forwardings": forwarded.get(row["id"], []),
            }
            for row in floating_rows
        ]

    def _view(self, row: FloatingipRow, router_is_up: bool) -> View:  # noqa: FBT001
        columns: Final = (
            "floating_network_id",
            "floating_ip_address",
            "port_id",
            "fixed_ip_address",
            "router_id",
            "dns_name",
            "dns_domain",
            "tags",
        )
        return {
            **standard_view(row),
            **{name: row[name] for name in columns},
            "status": "ACTIVE" if row["router_id"] and router_is_up else "DOWN",
        }

    async def policy_attributes(
        self, db: Connection, context: RequestContext, values: FloatingIpValues
    ) -> JsonObject:
        """Check that the external network is visible to the caller."""
        await visible_network(db, context, values["floating_network_id"])
        return {}

    async def create(
        self, db: Connection, context: RequestContext, values: FloatingIpValues
    ) -> str:
        """Allocate a floating IP on an external network, optionally associating a port."""
        name = values["floating_network_id"]
        fixed_ip: FixedIpRequest = {}
        if values["floating_ip_address"] is not None:
            fixed_ip["ip_address"] = values["floating_ip_address"]
        if values["subnet_id"] is not None:
            fixed_ip["subnet_id"] = values["subnet_id"]
        if ":" in fixed_ip.get("ip_address", ""):
            raise bad_request("A floating IP must be an IPv4 address.")
        external_port, allocated_address = await floating_ips.create_external_port(
            db, self.service, name, fixed_ip
        )
        row: FloatingipRow = {
            **self.new_row(values),
            "tags": values["tags"],
            "floating_network_id": values["floating_network_id"],
            "dns_name": values["dns_name"],
            "dns_domain": values["dns_domain"],
            "floating_ip_address": allocated_address,
            "floating_port_id": external_port["id"],
            "port_id": None,
            "fixed_ip_address": None,
            "router_id": None,
        }
        target = await self._resolve_target(
            db, context, row, values.get("port_id"), values.get("fixed_ip_address")
        )
        row["port_id"], row["fixed_ip_address"], row["router_id"] = target
        await rows.insert(db, self.table, row)
        changed(db, "floating_ip", row["id"])
        record_event(db, "floating_ip", "create", row)
        await rows.update(db, ports.TABLE, external_port["id"], {"device_id": row["id"]})
        await ports.notify_subscribers(db, self.service, Event.AFTER_UPDATE, target.port_id)
        return row["id"]

    async def _resolve_target(
        self,
        db: Connection,
        context: RequestContext,
        row: FloatingipRow,
        port_id: str | None,
        fixed_address: str | None,
    ) -> InternalTarget:
        if port_id is None:
            if fixed_address is not None:
                raise bad_request("fixed_ip_address cannot be specified without a port_id")
            return InternalTarget()
        internal_port = await ports.get(db, port_id)
        owner_id = internal_port["project_id"]
        if owner_id != row["project_id"] and not is_visible(context, owner_id):
            port_network = await networks.get(db, internal_port["network_id"])
            if not context.is_allowed(
                "get_port", of={**internal_port, "network:project_id": port_network["project_id"]}
            ):
                raise resource_not_found("Port", port_id)
            raise bad_request(
                f"Cannot process floating IP association with port {port_id}, since that is "
                "owned by a different project"
            )
        network_id = row["floating_network_id"]
        return await floating_ips.resolve_target(
            db, network_id, internal_port, fixed_address, exclude_id=row["id"]
        )

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: FloatingipRow,
        changes: Partial[FloatingIpValues],
    ) -> None:
        """Update a floating IP. A null `port_id` disassociates it from its port."""
        columns: Partial[FloatingipRow] = {}
        if "description" in changes:
            columns["description"] = changes["description"]
        if not changes:  # As in Neutron, an empty update disassociates the port.
            changes = {"port_id": None}
        if "port_id" in changes or "fixed_ip_address" in changes:
            port_id = changes.get("port_id", row["port_id"])
            forwards = await floating_ips.get_forwardings(db, row["id"])
            if port_id and forwards:
                raise in_use(
                    "FipAssociated",
                    f"Floating IP {row['id']} has forwarded ports, so it cannot be associated "
                    "with a port.",
                )
            if "port_id" in changes or changes.get("fixed_ip_address") is not None:
                target = await self._resolve_target(
                    db, context, row, port_id, changes.get("fixed_ip_address")
                )
                columns |= {
                    "port_id": target.port_id,
                    "fixed_ip_address": target.address,
                    "router_id": row["router_id"] if forwards else target.router_id,
                }
        if columns:
            await ports.update_floating_ips(db, columns, self.table.c.id == row["id"])
        if columns.get("port_id", row["port_id"]) != row["port_id"]:
            affected_ports = (row["port_id"], columns["port_id"])
            await ports.notify_subscribers(db, self.service, Event.AFTER_UPDATE, *affected_ports)

    async def delete(self, db: Connection, context: RequestContext, row: FloatingipRow) -> None:
        """Delete a floating IP and its external port, unless it has port forwardings."""
        del context
        if await floating_ips.get_forwardings(db, row["id"]):
            raise in_use(
                "FipInUseByPortForwarding",
                f"Floating IP {row['id']} in use by Port Forwarding resources.",
            )
        await floating_ips.remove(db, row)
        await ports.notify_subscribers(db, self.service, Event.AFTER_UPDATE, row["port_id"])


# Port forwarding.


def port_range(value: object) -> str:
    """Validate `80` or `80:90` and return it as `first:last`, or raise ValueError."""
    low, _, high = str(value).partition(":")
    for bound in (low, high or low):
        if not re.fullmatch(r"[0-9]{1,9}", bound) or not 1 <= int(bound) <= 65_535:
            raise ValueError("is not a port or a range of ports")
    if high and int(low) > int(high):
        raise ValueError("is not a range of ports")
    return f"{int(low)}:{int(high or low)}"


PortNumber = Annotated[Integer, between(1, 65_535)]
PortRange = Annotated[str, coerce(port_range)]


class PortBounds(TypedDict):
    """The first and last ports of a forwarding."""

    internal_first: int
    internal_last: int
    external_first: int
    external_last: int


def forwarding_view(row: ForwardingRow) -> View:
    """Return the API representation of a port forwarding."""
    view: View = {
        "id": row["id"],
        "protocol": row["protocol"],
        "internal_port_id": row["internal_port_id"],
        "internal_ip_address": row["internal_ip_address"],
        "external_port_range": f"{row['external_first']}:{row['external_last']}",
        "internal_port_range": f"{row['internal_first']}:{row['internal_last']}",
        "description": row["description"],
    }
    if row["external_first"] == row["external_last"]:
        view["external_port"] = row["external_first"]
    if row["internal_first"] == row["internal_last"]:
        view["internal_port"] = row["internal_first"]
    return view


def summary(row: ForwardingRow) -> View:
    """Return a port forwarding as it appears in a floating IP's `port_forwardings` list."""
    view = forwarding_view(row)
    names = ["protocol", "internal_ip_address", "internal_port", "external_port"]
    if "external_port" not in view or "internal_port" not in view:
        names += ["internal_port_range", "external_port_range"]
    return {name: view[name] for name in names if name in view}


class ForwardingValues(Values):
    """The values of a new port forwarding."""

    protocol: Literal["tcp", "udp"]
    internal_port_id: Uuid
    internal_ip_address: NotRequired[Address | None]
    internal_port: NotRequired[PortNumber | None]
    external_port: NotRequired[PortNumber | None]
    internal_port_range: NotRequired[PortRange | None]
    external_port_range: NotRequired[PortRange | None]


class Forwardings(Resource[ForwardingRow, ForwardingValues]):
    """Request handlers for the port forwardings of a floating IP."""

    singular = "port_forwarding"
    plural = "port_forwardings"
    path = "/v2.0/floatingips/{floatingip_id}/port_forwardings"
    display_name = "Port forwarding"
    rule = "floatingip_port_forwarding"
    table = router.forwarding
    attributes = Attributes(ForwardingValues, "id")

    def scope_conditions(self, context: RequestContext) -> Conditions:
        """Restrict queries to the floating IP in the request path."""
        return [self.table.c.floatingip_id == context.variables["floatingip_id"]]

    async def render_views(
        self, db: Connection, forwarding_rows: list[ForwardingRow]
    ) -> list[View]:
        """Render port forwardings, with their floating IP's project as the policy target."""
        parent_ids = {row["floatingip_id"] for row in forwarding_rows}
        parents = await rows.filter_in(db, router.floatingip, "id", parent_ids)
        owners = {parent["id"]: parent["project_id"] for parent in parents}
        return [
            {
                **forwarding_view(row),
                "_target": {
                    "ext_parent:project_id": owners[row["floatingip_id"]],
                    "project_id": owners[row["floatingip_id"]],
                },
            }
            for row in forwarding_rows
        ]

    async def _parent(self, db: Connection, context: RequestContext) -> FloatingipRow:
        name = context.variables["floatingip_id"]
        row = await rows.by_id(db, router.floatingip, name)
        if row is None or not context.is_allowed("get_floatingip", of=row):
            raise resource_not_found("Floating IP", name)
        return row

    async def policy_attributes(
        self, db: Connection, context: RequestContext, values: ForwardingValues
    ) -> JsonObject:
        """Check that the floating IP is visible to the caller, and inherit its project."""
        parent = await self._parent(db, context)
        values["project_id"] = parent["project_id"]
        return {"ext_parent:project_id": parent["project_id"]}

    async def create(
        self, db: Connection, context: RequestContext, values: ForwardingValues
    ) -> str:
        """Create a port forwarding on a floating IP that has no associated port."""
        parent = await self._parent(db, context)
        if parent["port_id"] is not None:
            raise in_use(
                "FipAssociated",
                f"Floating IP {parent['id']} is associated with port {parent['port_id']}, so "
                "it cannot forward ports.",
            )
        row: ForwardingRow = {
            **self.new_row(values),
            **port_bounds(values),
            "floatingip_id": parent["id"],
            "protocol": values["protocol"],
            "internal_port_id": values["internal_port_id"],
            "internal_ip_address": values.get("internal_ip_address") or "",
        }
        await self._resolve_and_check(db, context, parent, row)
        await rows.insert(db, self.table, row)
        return row["id"]

    async def _resolve_and_check(
        self, db: Connection, context: RequestContext, parent: FloatingipRow, row: ForwardingRow
    ) -> None:
        """Resolve a forwarding's internal address and router, and reject overlapping ports.

        An empty `internal_ip_address` selects the port's first IPv4 address.

        Raises:
            Fault: 400 for an invalid or overlapping forwarding, 404 if the port is not found, or
                409 if the address has a floating IP.
        """
        internal_port = await ports.get(db, row["internal_port_id"])
        owner_id = internal_port["project_id"]
        if owner_id != parent["project_id"] and not is_visible(context, owner_id):
            raise resource_not_found("Port", internal_port["id"])
        port_addresses = await ports.addresses_of(db, internal_port["id"])
        requested_address = row["internal_ip_address"] or None
        ipv4 = [
            candidate
            for candidate in port_addresses
            if ":" not in candidate.address and requested_address in {None, candidate.address}
        ]
        if not ipv4:
            raise bad_request(
                f"Port {internal_port['id']} does not have the IPv4 address {requested_address}."
                if requested_address
                else f"Port {internal_port['id']} has no IPv4 address."
            )
        row["internal_ip_address"] = ipv4[0].address
        external_network_id = parent["floating_network_id"]
        router_id = await floating_ips.router_between(
            db, external_network_id, internal_port["id"], ipv4[0]
        )
        await self._check_no_floating_ip(db, internal_port["id"], ipv4[0].address)
        forwardings = await floating_ips.get_forwardings(db, parent["id"])
        others = [other for other in forwardings if other["id"] != row["id"]]
        if sum(map(count_shifted_ports, [row, *others])) > SHIFTED_PORTS_MAX:
            raise bad_request(
                f"At most {SHIFTED_PORTS_MAX} ports of a floating IP can be forwarded in ranges "
                "with different internal port numbers."
            )
        if others and parent["router_id"] not in {None, router_id}:
            raise bad_request("All port forwardings of a floating IP must use the same router.")
        for other in others:
            if other["protocol"] != row["protocol"]:
                continue
            if (
                other["external_first"] <= row["external_last"]
                and row["external_first"] <= other["external_last"]
            ):
                raise bad_request(
                    f"Port forwarding {other['id']} already uses some of these external ports."
                )
            if other["internal_ip_address"] == ipv4[0].address and (
                other["internal_first"] <= row["internal_last"]
                and row["internal_first"] <= other["internal_last"]
            ):
                raise bad_request(
                    f"Port forwarding {other['id']} already uses some of these internal ports."
                )
        await ports.update_floating_ips(
            db, {"router_id": router_id}, floating_ips.TABLE.c.id == parent["id"]
        )
        await touch(db, self.service, router.floatingip, parent["id"])

    async def _check_no_floating_ip(self, db: Connection, port_id: str, address_: str) -> None:
        """Raise a 409 fault if a floating IP is associated with the internal address."""
        table = router.floatingip
        if await rows.count(
            db, table, table.c.port_id == port_id, table.c.fixed_ip_address == address_
        ):
            raise in_use(
                "PortHasBindingFloatingIP",
                f"Cannot create port forwarding to port {port_id}: a floating IP is "
                f"associated with {address_}.",
            )

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: ForwardingRow,
        changes: Partial[ForwardingValues],
    ) -> None:
        """Update a port forwarding, with the same checks as on creation."""
        parent = await self._parent(db, context)
        columns: Partial[ForwardingRow] = self.changed_columns(changes)
        after: ForwardingRow = {**row, **columns}
        if "internal_port_id" in changes or "internal_ip_address" in changes:
            after["internal_ip_address"] = changes.get("internal_ip_address") or ""
        if any("_port" in name and name != "internal_port_id" for name in changes):
            current: Partial[ForwardingValues] = {}
            if changes.get("internal_port") is None:
                current["internal_port_range"] = forwarding_view(row)["internal_port_range"]
            if changes.get("external_port") is None:
                current["external_port_range"] = forwarding_view(row)["external_port_range"]
            after = {**after, **port_bounds(current | changes)}
        await self._resolve_and_check(db, context, parent, after)
        await rows.update(db, self.table, row["id"], after)

    async def delete(self, db: Connection, context: RequestContext, row: ForwardingRow) -> None:
        """Delete a port forwarding. Deleting the last one clears the floating IP's router."""
        await super().delete(db, context, row)
        name = row["floatingip_id"]
        if not await floating_ips.get_forwardings(db, name):
            await ports.update_floating_ips(
                db, {"router_id": None}, floating_ips.TABLE.c.id == name
            )
        await touch(db, self.service, router.floatingip, name)


def count_shifted_ports(row: ForwardingRow) -> int:
    """Return the number of ports that a forwarding maps to a range with other numbers.

    For example, 8000-8009 forwarded to 9000-9009 counts as 10, because the router needs one lookup
    entry per port. The result is 0 if the port numbers stay the same, or if all ports map to a
    single internal port.
    """
    if row["internal_first"] in {row["internal_last"], row["external_first"]}:
        return 0
    return row["external_last"] - row["external_first"] + 1


def _side_bounds(side: str, single: int | None, range_text: str | None) -> tuple[int, int]:
    if single is not None and range_text is not None and range_text != f"{single}:{single}":
        raise bad_request(f"Only one of {side}_port and {side}_port_range may be given.")
    if single is None and range_text is None:
        raise bad_request(f"{side}_port or {side}_port_range must be given.")
    low, _, high = (range_text or f"{single}:{single}").partition(":")
    return int(low), int(high)


def port_bounds(values: ForwardingValues | Partial[ForwardingValues]) -> PortBounds:
    """Return the first and last internal and external ports, or raise a 400 fault."""
    internal = _side_bounds(
        "internal", values.get("internal_port"), values.get("internal_port_range")
    )
    external = _side_bounds(
        "external", values.get("external_port"), values.get("external_port_range")
    )
    try:
        Forwarding("", "", "", external, "", internal).check()
    except ValueError as error:
        raise bad_request(f"Invalid port forwarding: {error}.") from None
    return {
        "internal_first": internal[0],
        "internal_last": internal[1],
        "external_first": external[0],
        "external_last": external[1],
    }
