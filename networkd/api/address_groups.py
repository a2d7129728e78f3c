"""The `/address-groups` API: sets of addresses that security group rules can use."""

from __future__ import annotations

import ipaddress
from typing import Annotated

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.paging import by_name
from core.api.route import Handler
from core.api.validation import coerce
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from networkd.api.attributes import (
    CREATE_ONLY,
    STANDARD_READ_ONLY,
    Attributes,
    Default,
    NamedValues,
    parse_value,
)
from networkd.api.listing import View
from networkd.api.resource import Resource, check_revision, standard_view, touch
from networkd.db import security_groups
from networkd.fault import NetworkFault, bad_request, in_use, malformed
from networkd.fields import AddressOrCidr, Cidr, UniqueArray
from networkd.tables import security_group
from networkd.tables.security_group import AddressGroupRow

# As in Neutron, only `add_addresses` and `remove_addresses` accept a bare address.
Prefix = Annotated[AddressOrCidr, coerce(lambda text: str(ipaddress.ip_network(text)))]
Prefixes = UniqueArray[Prefix]
# Per group. Hosts receive all of a group's addresses for each rule that references it.
ADDRESSES_MAX = 1000


class AddressGroupValues(NamedValues):
    """The values of a new address group."""

    addresses: Annotated[UniqueArray[Cidr], Default([]), CREATE_ONLY]


class AddressGroups(Resource[AddressGroupRow, AddressGroupValues]):
    """Request handlers for address groups."""

    singular = "address_group"
    plural = "address_groups"
    path = "/v2.0/address-groups"
    display_name = "Address group"
    table = security_group.address_group
    sql_columns = by_name(table.c.name)
    attributes = Attributes(AddressGroupValues, *STANDARD_READ_ONLY, "shared")

    def actions(self) -> dict[str, Handler]:
        return {"add_addresses": self.add, "remove_addresses": self.remove_addresses}

    async def render_views(self, db: Connection, group_rows: list[AddressGroupRow]) -> list[View]:
        del db
        return [
            {
                **standard_view(row),
                "name": row["name"],
                "addresses": row["addresses"],
                "shared": False,
                "tags": row["tags"],
            }
            for row in group_rows
        ]

    async def create(
        self, db: Connection, context: RequestContext, values: AddressGroupValues
    ) -> str:
        """Create an address group with its initial addresses."""
        del context
        row: AddressGroupRow = {**self.new_named_row(values), "addresses": values["addresses"]}
        await rows.insert(db, self.table, row)
        return row["id"]

    async def delete(self, db: Connection, context: RequestContext, row: AddressGroupRow) -> None:
        """Delete an address group, unless a security group rule references it."""
        if await rows.count(
            db, security_groups.RULES, security_groups.RULES.c.remote_address_group_id == row["id"]
        ):
            raise in_use(
                "AddressGroupInUse",
                f"Address group {row['id']} is in use on one or more security group rules.",
            )
        await super().delete(db, context, row)

    def _parse_body(self, call: ApiRequest) -> list[str]:
        item = call.body.get(self.singular, call.body)
        if not isinstance(item, dict) or set(item) != {"addresses"}:
            raise malformed("The body must be an address group with its addresses.")
        addresses = parse_value(item["addresses"], Prefixes, "addresses")
        if not addresses:
            raise bad_request("No addresses were specified.")
        return addresses

    async def _set_addresses(
        self, db: Connection, call: ApiRequest, row: AddressGroupRow, addresses: list[str]
    ) -> JsonObject:
        check_revision(call, row)
        if len(addresses) > ADDRESSES_MAX:
            raise bad_request(f"An address group can have at most {ADDRESSES_MAX} addresses.")
        await rows.update(db, self.table, row["id"], {"addresses": addresses})
        await touch(db, self.service, self.table, row["id"])
        return {"address_group": await self.render_one(db, call, row["id"])}

    async def add(self, call: ApiRequest) -> JsonObject:
        """Add addresses to a group, rejecting any that it already contains."""
        requested = self._parse_body(call)
        async with self.changing_row(call) as (db, row):
            duplicates = sorted(set(requested) & set(row["addresses"]))
            if duplicates:
                raise bad_request(
                    f"Addresses {', '.join(duplicates)} already exist in the address group "
                    f"{row['id']}.",
                    "AddressesAlreadyExist",
                )
            return await self._set_addresses(db, call, row, [*row["addresses"], *requested])

    async def remove_addresses(self, call: ApiRequest) -> JsonObject:
        """Remove addresses from a group.

        Any address that is not in the group causes a 404.
        """
        requested = self._parse_body(call)
        async with self.changing_row(call) as (db, row):
            unknown = sorted(set(requested) - set(row["addresses"]))
            if unknown:
                raise NetworkFault(
                    404,
                    "AddressesNotFound",
                    f"Addresses {', '.join(unknown)} not found in the address group {row['id']}.",
                )
            removed = set(requested)
            rest = [address for address in row["addresses"] if address not in removed]
            return await self._set_addresses(db, call, row, rest)
