"""The `/address-groups` API: sets of addresses that security group rules can use."""

from __future__ import annotations

import ipaddress
from typing import Any, ClassVar

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.route import Route
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.api.listing import View
from networkd.api.resource import (
    NAMED,
    STANDARD,
    TAGGED,
    Resource,
    check_revision,
    standard_view,
    target_of,
    touch,
)
from networkd.converters import READ_ONLY, Attribute, address_or_cidr, array, cidr
from networkd.db import security_groups
from networkd.fault import NetworkFault, bad_request, in_use, malformed
from networkd.hostsync.invalidation import changing
from networkd.tables import security_group


def prefix(value: Any, name: str) -> str:
    """Validate a CIDR. A single address becomes a full-length prefix."""
    return str(ipaddress.ip_network(address_or_cidr(value, name)))


# As in Neutron, only `add_addresses` and `remove_addresses` accept a bare address.
ADDRESSES = array(cidr)
CHANGED_ADDRESSES = array(prefix)
# Per group. Hosts receive all of a group's addresses for each rule that references it.
ADDRESSES_MAX = 1000


class AddressGroups(Resource):
    """Request handlers for address groups."""

    singular = "address_group"
    plural = "address_groups"
    path = "/v2.0/address-groups"
    display_name = "Address group"
    table = security_group.address_group
    sql_filters = ("name",)
    attributes: ClassVar = {
        **STANDARD,
        **NAMED,
        **TAGGED,
        "addresses": Attribute(ADDRESSES, [], put=False),
        "shared": READ_ONLY,
    }

    def routes(self) -> list[Route]:
        """Return the standard routes plus those that add and remove addresses."""
        item_path = f"{self.path}/{{id}}"
        return [
            *super().routes(),
            Route("PUT", f"{item_path}/add_addresses", "add_addresses", self.add, 200, _any),
            Route(
                "PUT",
                f"{item_path}/remove_addresses",
                "remove_addresses",
                self.remove_addresses,
                200,
                _any,
            ),
        ]

    async def render_views(self, db: Connection, group_rows: list[Row]) -> list[View]:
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

    async def create(self, db: Connection, context: RequestContext, values: Row) -> str:
        """Create an address group with its initial addresses."""
        del context
        row = self.new_row(values)
        await rows.insert(db, self.table, row)
        return str(row["id"])

    async def delete(self, db: Connection, context: RequestContext, row: Row) -> None:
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
        addresses: list[str] = CHANGED_ADDRESSES(item["addresses"], "addresses")
        if not addresses:
            raise bad_request("No addresses were specified.")
        return addresses

    async def _set_addresses(
        self, db: Connection, call: ApiRequest, row: Row, addresses: list[str]
    ) -> dict[str, Any]:
        check_revision(call, row)
        if len(addresses) > ADDRESSES_MAX:
            raise bad_request(f"An address group can have at most {ADDRESSES_MAX} addresses.")
        await rows.update(db, self.table, row["id"], {"addresses": addresses})
        await touch(db, self.service, self.table, row["id"])
        return {"address_group": await self.render_one(db, call, row["id"])}

    async def add(self, call: ApiRequest) -> dict[str, Any]:
        """Add addresses to a group, rejecting any that it already contains."""
        requested = self._parse_body(call)
        name = call.variables["id"]
        async with (
            self.service.database.write() as db,
            changing(db, self.service, self.singular, name),
        ):
            row, view = await self.get_with_view(db, call, call.variables["id"])
            self.authorize(call, "add_addresses", target_of(view))
            duplicates = sorted(set(requested) & set(row["addresses"]))
            if duplicates:
                raise bad_request(
                    f"Addresses {', '.join(duplicates)} already exist in the address group "
                    f"{row['id']}.",
                    "AddressesAlreadyExist",
                )
            return await self._set_addresses(db, call, row, [*row["addresses"], *requested])

    async def remove_addresses(self, call: ApiRequest) -> dict[str, Any]:
        """Remove addresses from a group.

        Any address that is not in the group causes a 404.
        """
        requested = self._parse_body(call)
        name = call.variables["id"]
        async with (
            self.service.database.write() as db,
            changing(db, self.service, self.singular, name),
        ):
            row, view = await self.get_with_view(db, call, call.variables["id"])
            self.authorize(call, "remove_addresses", target_of(view))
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


def _any(value: Any, where: str) -> None:
    del value, where
