"""The `/subnetpools` API: address ranges from which subnets are allocated."""

from __future__ import annotations

import ipaddress
from typing import Annotated, Final, NotRequired

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.fields import Flag, Integer
from core.api.paging import by_name
from core.api.route import Handler
from core.api.validation import between, length
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    Attributes,
    Default,
    NamedValues,
    parse_value,
)
from networkd.api.listing import View
from networkd.api.resource import Conditions, Resource, check_revision, standard_view, touch
from networkd.db import subnets
from networkd.fault import bad_request, in_use, malformed
from networkd.fields import INTEGER_MAX, LIST_MAX, Array, Cidr, OnlyNull
from networkd.ipam.addresses import first_uncovered, subtract_prefixes
from networkd.tables import network
from networkd.tables.network import SubnetpoolRow

Prefixes = Annotated[Array[Cidr], length(0, LIST_MAX)]
PrefixLength = Annotated[Integer, between(0, 128)]
LENGTHS: Final = ("min_prefixlen", "max_prefixlen", "default_prefixlen")
DEFAULT_MIN_PREFIXLEN = {4: 8, 6: 64}


class SubnetPoolValues(NamedValues):
    """The values of a new subnet pool."""

    prefixes: Prefixes
    min_prefixlen: NotRequired[PrefixLength | None]
    max_prefixlen: NotRequired[PrefixLength | None]
    default_prefixlen: NotRequired[PrefixLength | None]
    default_quota: Annotated[Annotated[Integer, between(0, INTEGER_MAX)] | None, Default(None)]
    shared: Annotated[Flag, Default(False), CREATE_ONLY]
    is_default: Annotated[Flag, Default(False)]
    address_scope_id: Annotated[OnlyNull, Default(None)]


class SubnetPools(Resource[SubnetpoolRow, SubnetPoolValues]):
    """Request handlers for subnet pools."""

    singular = "subnetpool"
    plural = "subnetpools"
    path = "/v2.0/subnetpools"
    display_name = "Subnet pool"
    table = network.subnetpool
    sql_columns = by_name(table.c.name)
    quota = "subnetpool"
    attributes = Attributes(SubnetPoolValues, *STANDARD_READ_ONLY, "ip_version")

    def actions(self) -> dict[str, Handler]:
        return {"add_prefixes": self.add, "remove_prefixes": self.remove_prefixes}

    def sharing_conditions(self, context: RequestContext) -> Conditions:
        """Return the condition for shared pools."""
        del context
        return [self.table.c.shared]

    async def render_views(self, db: Connection, pool_rows: list[SubnetpoolRow]) -> list[View]:
        del db
        columns: Final = (
            "name",
            "prefixes",
            "default_quota",
            "shared",
            "is_default",
            "ip_version",
            "tags",
        )
        return [
            {
                **standard_view(row),
                **{name: row[name] for name in columns},
                # Strings, as in the API reference.
                **{name: str(row[name]) for name in LENGTHS},
                "address_scope_id": None,
            }
            for row in pool_rows
        ]

    async def create(
        self, db: Connection, context: RequestContext, values: SubnetPoolValues
    ) -> str:
        """Create a subnet pool whose prefix length bounds are valid for its prefixes."""
        del context
        if not values["prefixes"]:
            raise bad_request("Empty subnet pool prefix list.", "EmptySubnetPoolPrefixList")
        net = ipaddress.ip_network(values["prefixes"][0])
        min_length = values.get("min_prefixlen")
        max_length = values.get("max_prefixlen")
        min_length = DEFAULT_MIN_PREFIXLEN[net.version] if min_length is None else min_length
        default_length = values.get("default_prefixlen")
        row: SubnetpoolRow = {
            **self.new_named_row(values),
            "prefixes": values["prefixes"],
            "default_quota": values["default_quota"],
            "shared": values["shared"],
            "is_default": values["is_default"],
            "ip_version": net.version,
            "min_prefixlen": min_length,
            "max_prefixlen": net.max_prefixlen if max_length is None else max_length,
            "default_prefixlen": min_length if default_length is None else default_length,
        }
        row["prefixes"] = subnets.check_prefixes(row)
        if row["is_default"]:
            await self._check_single_default(db, row)
        await rows.insert(db, self.table, row)
        return row["id"]

    async def _check_single_default(self, db: Connection, row: SubnetpoolRow) -> None:
        table = self.table
        others = (
            table.c.is_default,
            table.c.ip_version == row["ip_version"],
            table.c.id != row["id"],
        )
        if await rows.count(db, table, *others):
            raise bad_request(
                "A default subnetpool for this IP family has already been set: "
                f"IPv{row['ip_version']}"
            )

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: SubnetpoolRow,
        changes: Partial[SubnetPoolValues],
    ) -> None:
        """Update a subnet pool.

        Prefixes may be added but not removed, and the length bounds must stay valid for them.
        """
        del context
        columns: Partial[SubnetpoolRow] = self.changed_columns(
            {
                name: value
                for name, value in changes.items()
                if value is not None or name == "default_quota"
            }
        )
        after: SubnetpoolRow = {**row, **columns}
        columns["prefixes"] = subnets.check_prefixes(after)
        uncovered = first_uncovered(row["prefixes"], columns["prefixes"])
        if uncovered is not None:
            raise bad_request(
                f"Illegal update to prefixes: {uncovered} would no longer be included.",
                "IllegalSubnetPoolPrefixUpdate",
            )
        if changes.get("is_default"):
            await self._check_single_default(db, after)
        await rows.update(db, self.table, row["id"], columns)

    async def delete(self, db: Connection, context: RequestContext, row: SubnetpoolRow) -> None:
        """Delete a subnet pool, unless subnets are allocated from it."""
        if await subnets.get_pool_subnets(db, row["id"]):
            raise in_use(
                "SubnetPoolInUse",
                f"Unable to complete operation on subnet pool {row['id']}. Subnet pool has "
                "existing allocations.",
            )
        await super().delete(db, context, row)

    def _parse_body(self, call: ApiRequest) -> list[str]:
        body = call.body.get("subnetpool", call.body)
        if not isinstance(body, dict) or set(body) != {"prefixes"}:
            raise malformed("The request body must contain only prefixes.")
        return parse_value(body["prefixes"], Prefixes, "prefixes")

    async def _set_prefixes(
        self, db: Connection, row: SubnetpoolRow, prefixes: list[str]
    ) -> JsonObject:
        after: SubnetpoolRow = {**row, "prefixes": prefixes}
        prefixes = subnets.check_prefixes(after)
        await rows.update(db, self.table, row["id"], {"prefixes": prefixes})
        await touch(db, self.service, self.table, row["id"])
        return {"prefixes": prefixes}

    async def add(self, call: ApiRequest) -> JsonObject:
        """Add prefixes to a subnet pool."""
        requested = self._parse_body(call)
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            return await self._set_prefixes(db, row, [*row["prefixes"], *requested])

    async def remove_prefixes(self, call: ApiRequest) -> JsonObject:
        """Remove prefixes from a subnet pool, unless a subnet is allocated from them."""
        requested = self._parse_body(call)
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            rest = subtract_prefixes(row["prefixes"], requested)
            allocated = await subnets.get_pool_subnets(db, row["id"])
            uncovered = first_uncovered([subnet["cidr"] for subnet in allocated], rest)
            if uncovered is not None:
                raise bad_request(
                    f"Illegal update to prefixes: subnet {uncovered} is allocated from them.",
                    "IllegalSubnetPoolPrefixUpdate",
                )
            return await self._set_prefixes(db, row, rest)
