"""The `/networks` API."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal, NotRequired, TypedDict

import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.fields import Flag, Integer
from core.api.paging import by_name
from core.api.validation import between, matches
from core.api.visibility import is_admin
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    Attributes,
    Default,
    NamedValues,
)
from networkd.api.listing import View
from networkd.api.resource import Conditions, Resource, standard_view
from networkd.contract import PROVISIONING_NETWORK
from networkd.db import floating_ips, networks, ports, security_groups, subnets
from networkd.db.networks import FLAT, LOCAL, VXLAN
from networkd.db.subnets import MTU_MIN
from networkd.fault import bad_request, in_use, invalid
from networkd.fields import DnsDomain, OnlyFalse, ShortLine, UniqueArray
from networkd.hostsync import hosts
from networkd.service import UNDERLAY_MTU, VXLAN_NUMBERS, VXLAN_OVERHEAD, ZONE
from networkd.states import ACTIVE, ERROR
from networkd.tables import network, port, router
from networkd.tables.network import NetworkRow

TYPE: Final = "provider:network_type"
PHYSICAL: Final = "provider:physical_network"
SEGMENTATION_ID: Final = "provider:segmentation_id"
MTU_MAX = {VXLAN: UNDERLAY_MTU - VXLAN_OVERHEAD, FLAT: UNDERLAY_MTU, LOCAL: 65_535}
MTU_DEFAULT = {**MTU_MAX, LOCAL: UNDERLAY_MTU}
ZoneHints = Annotated[UniqueArray[Annotated[str, matches(ZONE)]], Default([]), CREATE_ONLY]
SUBNET_IDS = (
    sa.select(network.subnet.c.network_id, network.subnet.c.id)
    .where(network.subnet.c.network_id.in_(sa.bindparam("ids")))
    .order_by(network.subnet.c.created_us, network.subnet.c.id)
)


class Segment(TypedDict):
    """The columns that place a network on a VXLAN or a physical network."""

    kind: str
    physical: str
    number: int | None


ExtensionValues = TypedDict(
    "ExtensionValues",
    {
        "router:external": Annotated[Flag, Default(False)],
        "provider:network_type": NotRequired[Literal["vxlan", "flat", "local"] | None],
        "provider:physical_network": NotRequired[ShortLine | None],
        "provider:segmentation_id": NotRequired[
            Annotated[Integer, between(1, VXLAN_NUMBERS[1])] | None
        ],
    },
)


class NetworkValues(NamedValues, ExtensionValues):
    """The values of a new network."""

    admin_state_up: Annotated[Flag, Default(True)]
    shared: Annotated[Flag, Default(False)]
    is_default: Annotated[Flag, Default(False)]
    port_security_enabled: Annotated[Flag, Default(True)]
    mtu: NotRequired[Annotated[Integer, between(0, 65_535)]]
    dns_domain: Annotated[DnsDomain, Default("")]
    availability_zone_hints: ZoneHints
    vlan_transparent: NotRequired[Annotated[OnlyFalse, CREATE_ONLY]]


class Networks(Resource[NetworkRow, NetworkValues]):
    """Request handlers for networks."""

    singular = "network"
    plural = "networks"
    path = "/v2.0/networks"
    display_name = "Network"
    table = network.network
    sql_columns = by_name(table.c.name, table.c.shared) | {"router:external": table.c.external}
    quota = "network"
    attributes = Attributes(
        NetworkValues, *STANDARD_READ_ONLY, "availability_zones", "status", "subnets"
    )

    def sharing_conditions(self, context: RequestContext) -> Conditions:
        """Return the conditions for shared and external networks."""
        del context
        return [self.table.c.shared, self.table.c.external]

    async def render_views(self, db: Connection, network_rows: list[NetworkRow]) -> list[View]:
        """Render networks with their subnet IDs and the status that hosts report."""
        subnets: dict[str, list[str]] = {}
        for part in ports.chunk_ids(row["id"] for row in network_rows):
            for network_id, subnet_id in await rows.fetch_tuples(db, SUBNET_IDS, {"ids": part}):
                subnets.setdefault(network_id, []).append(subnet_id)
        physical_mtus, faults = await networks.get_physical_mtus(db), await hosts.faults(db)
        return [
            {
                **self._view(row, subnets.get(row["id"], [])),
                "mtu": networks.mtu_of(row, physical_mtus),
                "status": ERROR
                if not faults.keys().isdisjoint([row["id"], *subnets.get(row["id"], [])])
                else ACTIVE,
            }
            for row in network_rows
        ]

    def _view(self, row: NetworkRow, subnets: list[str]) -> View:
        view: View = {
            **standard_view(row),
            "name": row["name"],
            "admin_state_up": row["admin_state_up"],
            "subnets": subnets,
            "shared": row["shared"],
            "router:external": row["external"],
            "port_security_enabled": row["port_security_enabled"],
            "dns_domain": row["dns_domain"],
            "availability_zone_hints": row["availability_zone_hints"],
            "availability_zones": [ZONE] if subnets else [],
            "tags": row["tags"],
            TYPE: row["kind"],
            PHYSICAL: row["physical"] or None,
            SEGMENTATION_ID: row["number"],
        }
        if row["external"]:
            view["is_default"] = row["is_default"]
        return view

    async def create_all(
        self, db: Connection, context: RequestContext, items: Sequence[NetworkValues]
    ) -> Sequence[str]:
        """Create networks in bulk.

        Default VXLAN networks, the only type that tenants create, are inserted together and get
        their segment IDs from one query.
        """
        if any(
            item["is_default"] or item.get(TYPE) or item.get(PHYSICAL) or item.get(SEGMENTATION_ID)
            for item in items
        ):
            return await super().create_all(db, context, items)
        numbers = await networks.free_vxlan_ids(db, len(items))
        physical_mtus = await networks.get_physical_mtus(db)
        new_rows = [
            self._new_network(
                item, {"kind": VXLAN, "physical": "", "number": number}, physical_mtus
            )
            for item, number in zip(items, numbers, strict=True)
        ]
        await rows.insert_all(db, self.table, new_rows)
        for project_id in {item["project_id"] for item in items} - {""}:
            await security_groups.ensure_default(db, self.service, project_id)
        return [row["id"] for row in new_rows]

    async def create(self, db: Connection, context: RequestContext, values: NetworkValues) -> str:
        """Create one network, on the provider segment if an administrator specifies one."""
        del context
        segment = await self._segment(db, values)
        if values["is_default"]:
            await self._check_single_default(db, "", external=values["router:external"])
        row = self._new_network(values, segment, await networks.get_physical_mtus(db))
        await rows.insert(db, self.table, row)
        if values["project_id"]:
            await security_groups.ensure_default(db, self.service, values["project_id"])
        return row["id"]

    def _new_network(
        self, values: NetworkValues, segment: Segment, physical_mtus: Mapping[str, int]
    ) -> NetworkRow:
        return {
            **self.new_named_row(values),
            "admin_state_up": values["admin_state_up"],
            "shared": values["shared"],
            "is_default": values["is_default"],
            "port_security_enabled": values["port_security_enabled"],
            "dns_domain": values["dns_domain"],
            "availability_zone_hints": values["availability_zone_hints"],
            **segment,
            "external": values["router:external"],
            "mtu": resolve_mtu(values.get("mtu", 0), segment, physical_mtus),
        }

    async def _segment(self, db: Connection, values: NetworkValues) -> Segment:
        kind: str = values.get(TYPE) or VXLAN
        physical, number = values.get(PHYSICAL), values.get(SEGMENTATION_ID)
        if values.get(TYPE) is None and (physical or number):
            raise invalid("provider:network_type required")
        if kind == FLAT:
            if not physical:
                raise invalid("physical_network required for flat provider network")
            if number is not None:
                raise invalid("segmentation_id prohibited for flat provider network")
            await networks.check_physical_free(db, physical)
        elif physical:
            raise invalid(f"provider:physical_network specified for {kind} network")
        if kind == LOCAL and number is not None:
            raise invalid("segmentation_id prohibited for local provider network")
        if kind == VXLAN and number is None:
            number = (await networks.free_vxlan_ids(db, 1))[0]
        elif kind == VXLAN and number is not None:
            await networks.check_vxlan_id_free(db, number)
        return {"kind": kind, "physical": physical or "", "number": number}

    async def _check_single_default(
        self, db: Connection, network_id: str, *, external: bool
    ) -> None:
        """Check that a network can become the only default external network."""
        if not external:
            raise bad_request("The default network must be an external one.")
        others = self.table.c.id != network_id
        if await rows.count(db, self.table, self.table.c.is_default, others):
            raise in_use(
                "DefaultExternalNetworkExists", "A default external network already exists."
            )

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: NetworkRow,
        changes: Partial[NetworkValues],
    ) -> None:
        """Update a network.

        It must stay shared while other projects use it, and external while it has gateways or
        floating IPs.
        """
        is_reserved = row["kind"] == FLAT and changes.get("name") == PROVISIONING_NETWORK
        if is_reserved and row["name"] != PROVISIONING_NETWORK and not is_admin(context):
            raise invalid(f"Only an administrator can name a flat network {PROVISIONING_NETWORK}.")
        columns: Partial[NetworkRow] = self.changed_columns(changes)
        provider = {TYPE: row["kind"], PHYSICAL: row["physical"], SEGMENTATION_ID: row["number"]}
        for name, value in provider.items():
            if name in changes and changes.get(name) != (value or None):
                raise invalid("Plugin does not support updating provider attributes.")
        if "mtu" in changes:
            columns["mtu"] = resolve_mtu(changes["mtu"], row, await networks.get_physical_mtus(db))
            await self._check_mtu_of_subnets(db, row, columns["mtu"])
        if changes.get("is_default"):
            external = changes.get("router:external", row["external"])
            await self._check_single_default(db, row["id"], external=external)
        if row["shared"] and changes.get("shared") is False:
            await self._check_can_unshare(db, row)
        if "router:external" in changes:
            columns["external"] = changes["router:external"]
            if row["external"] and not changes["router:external"]:
                await self._check_external_unused(db, row)
        await rows.update(db, self.table, row["id"], columns)

    async def _check_mtu_of_subnets(self, db: Connection, row: NetworkRow, mtu: int) -> None:
        for version in {subnet["ip_version"] for subnet in await ports.get_subnets(db, row["id"])}:
            subnets.check_mtu(mtu, version)

    async def _check_can_unshare(self, db: Connection, row: NetworkRow) -> None:
        table = port.port
        foreign = (
            table.c.network_id == row["id"],
            table.c.project_id.not_in((row["project_id"], "")),
        )
        if await rows.count(db, table, *foreign):
            raise in_use(
                "InvalidSharedSetting",
                f"Unable to reconfigure sharing settings for network {row['name']}. Multiple "
                "projects are using it.",
            )

    async def _check_external_unused(self, db: Connection, row: NetworkRow) -> None:
        gateways = router.router.c.gateway_network_id == row["id"]
        used = router.floatingip.c.floating_network_id == row["id"]
        if await rows.count(db, router.router, gateways) or await rows.count(
            db, router.floatingip, used
        ):
            raise in_use(
                "ExternalNetworkInUse",
                f"External network {row['id']} cannot be updated to be made non-external, "
                "since it has existing gateway ports or floating IPs.",
            )

    async def delete(self, db: Connection, context: RequestContext, row: NetworkRow) -> None:
        """Delete a network with its subnets, service ports and unassociated floating IPs."""
        del context
        await networks.check_unused(db, row["id"])
        for floating_ip in await rows.filter_by(
            db, floating_ips.TABLE, floating_network_id=row["id"]
        ):
            await floating_ips.remove(db, floating_ip)
        await rows.delete(db, self.table, self.table.c.id == row["id"])


def resolve_mtu(requested_mtu: int, segment: Segment, physical_mtus: Mapping[str, int]) -> int:
    """Return the requested MTU, or the default for the network type if it is 0.

    Raises:
        Fault: 400 if the MTU is below the minimum or above that of the underlying network.
    """
    kind = segment["kind"]
    if not requested_mtu:
        return MTU_DEFAULT[kind]
    maximum = (
        MTU_MAX[kind] if kind == LOCAL else physical_mtus.get(segment["physical"], MTU_MAX[kind])
    )
    if requested_mtu > maximum:
        raise invalid(f"Requested MTU {requested_mtu} is larger than {maximum}.")
    if requested_mtu < MTU_MIN[4]:
        raise invalid(f"Requested MTU {requested_mtu} is smaller than {MTU_MIN[4]}.")
    return requested_mtu
