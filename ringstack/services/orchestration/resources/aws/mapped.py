"""Base class and lookups for the `AWS::EC2::*` types that call `ec2.mapping`.

Earlier releases stored VPC settings, gateways and route tables only in the stack's rows. `fetch`
copies them to EC2 records when a stack operation first uses such a resource.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.ec2.mapping import gateways, ids, records, resources, route_tables, vpcs
from ringstack.services.ec2.mapping.ids import Kind
from ringstack.services.ec2.mapping.tags import set_tags
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources.aws.common import tags_of
from ringstack.services.orchestration.resources.base import ResourceContext, ResourceType
from ringstack.services.orchestration.tables.resource import ResourceRow

VPC, SUBNET, GATEWAY = "AWS::EC2::VPC", "AWS::EC2::Subnet", "AWS::EC2::InternetGateway"
ROUTE_TABLE, ROUTE = "AWS::EC2::RouteTable", "AWS::EC2::Route"
ATTACHMENT, ASSOCIATION = "AWS::EC2::VPCGatewayAttachment", "AWS::EC2::SubnetRouteTableAssociation"
# A key in the data of each resource that was created with its record.
RECORDED = "recorded"
# For each type that earlier releases did not record: its stack type, and a key that its record
# always has. "" stands for the record itself.
UPGRADED = {
    ids.VPC: (VPC, "cidr"),
    ids.SUBNET: (SUBNET, "map_public_ip"),
    ids.INTERNET_GATEWAY: (GATEWAY, ""),
    ids.ROUTE_TABLE: (ROUTE_TABLE, ""),
}


def text_tags(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the `Tags` property as a dict of strings."""
    return {key: str(value) for key, value in tags_of(values).items()}


async def project_resources(
    context: ResourceContext, *type_names: str, physical_id: str = ""
) -> list[ResourceRow]:
    """Return the created resources of these types in all stacks of the project."""
    columns, stack_columns = stacks.RESOURCES.c, stacks.TABLE.c
    project_stacks = sa.select(stack_columns.id).where(
        stack_columns.project_id == context.stack["project_id"], stack_columns.deleted_us == 0
    )
    statement = sa.select(stacks.RESOURCES).where(
        columns.stack_id.in_(project_stacks),
        columns.resolved_type.in_(type_names),
        columns.physical_id == physical_id if physical_id else columns.physical_id.is_not(None),
    )
    async with context.service.database.read() as db:
        return await rows.fetch_all(db, statement)


async def peers(context: ResourceContext) -> list[ResourceRow]:
    """Return the project's other resources of the same type, except those being deleted.

    A renamed or replaced resource is deleted after its successor is created. It must not remove a
    setting that both of them define.
    """
    return [
        row
        for row in await project_resources(context, context.row["resolved_type"])
        if row["id"] != context.row["id"] and row["action"] != stacks.DELETE
    ]


async def _referrers(
    context: ResourceContext, type_name: str, name: str, uuid: str
) -> list[ResourceRow]:
    candidates = await project_resources(context, type_name)
    return [row for row in candidates if row["properties"].get(name) == uuid]


async def _earlier_record(context: ResourceContext, kind: Kind, row: ResourceRow) -> JsonObject:
    """Return the record for a resource that an earlier release created."""
    values, uuid = row["properties"], str(row["physical_id"])
    if kind is ids.VPC:
        return {
            "cidr": values["CidrBlock"],
            "router": row["data"].get("router"),
            "dns_hostnames": values["EnableDnsHostnames"],
        }
    if kind is ids.SUBNET:
        return {"map_public_ip": values["MapPublicIpOnLaunch"], "zone": values["AvailabilityZone"]}
    if kind is ids.INTERNET_GATEWAY:
        attachments = await _referrers(context, ATTACHMENT, "InternetGatewayId", uuid)
        network_id = attachments[0]["properties"]["VpcId"] if attachments else None
        return {"vpc": network_id, "tags": text_tags(values)}
    routes = {}
    for route in await _referrers(context, ROUTE, "RouteTableId", uuid):
        if native := route["data"].get("route"):
            routes[native["destination"]] = {"nexthop": native["nexthop"]}
        elif route["properties"]["DestinationCidrBlock"] == route_tables.DEFAULT_ROUTE:
            routes[route_tables.DEFAULT_ROUTE] = {"gateway": route["properties"]["GatewayId"]}
    associations = {
        each["id"]: each["properties"]["SubnetId"]
        for each in await _referrers(context, ASSOCIATION, "RouteTableId", uuid)
    }
    table = {"vpc": values["VpcId"], "is_main": False, "tags": text_tags(values)}
    return table | {"routes": routes, "associations": associations}


async def _upgrade(context: ResourceContext, kind: Kind, uuid: str) -> None:
    type_name, key = UPGRADED[kind]
    stored = await records.get_row(context.cloud, kind, uuid)
    if stored is None or (key and key not in stored["data"]):
        for row in await project_resources(context, type_name, physical_id=uuid):
            if RECORDED not in row["data"]:
                record = await _earlier_record(context, kind, row)
                await records.update(context.cloud, kind, uuid, **record)


async def fetch(context: ResourceContext, kind: Kind, reference: str) -> JsonObject:
    """Return the resource with this UUID, EC2 ID or OpenStack name. Raises NotFound."""
    cloud = context.cloud
    uuid = await ids.resolve_reference(cloud, kind, reference) if kind.table else reference
    if not ids.UUID.fullmatch(uuid):
        if kind.table:
            uuid = await context.find(kind.collection, f"{kind.key}s", reference)
        elif not ids.EC2_ID.fullmatch(reference):
            raise kind.not_found(reference)
    if kind in UPGRADED:
        await _upgrade(context, kind, uuid)
    if kind is ids.VPC:
        return await vpcs.fetch(cloud, uuid)
    if kind is ids.INTERNET_GATEWAY:
        return await gateways.fetch(cloud, uuid)
    if kind is ids.ROUTE_TABLE:
        return await route_tables.fetch(cloud, uuid)
    if kind is ids.SECURITY_GROUP_RULE:  # A rule that was modified keeps only its EC2 ID.
        uuid = kind.ec2_id(uuid)
    return await resources.fetch(cloud, kind, uuid)


class Mapped(ResourceType):
    """Base class for a type whose physical ID is the UUID of an EC2 resource of type `kind`."""

    kind: ClassVar[Kind]

    async def build(self, context: ResourceContext) -> str:
        """Create the resource with its tags, and return its UUID."""
        raise NotImplementedError

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        """Apply the changed properties other than `Tags`."""

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        """Delete the resource. Raises Conflict while it is in use."""
        raise NotImplementedError

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and the keys of each tag."""
        validated = super().validate_properties(values, location)
        tags_of(validated)
        return validated

    async def create(self, context: ResourceContext) -> str:
        context.data[RECORDED] = True
        return await self.build(context)

    async def adopt(self, context: ResourceContext) -> str:
        await self.live_properties(context)
        return context.id

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the OpenStack resource exists, if the type has one."""
        if self.kind.table:
            await fetch(context, self.kind, context.id)
        return {}

    async def start_action(self, context: ResourceContext, action: str) -> None:
        if action == stacks.CHECK:
            await fetch(context, self.kind, context.id)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        resource = await fetch(context, self.kind, context.id)
        await self.change(context, resource, changed)
        if "Tags" in changed:
            await set_tags(context.cloud, self.kind, resource, text_tags(context.properties))

    async def remove(self, context: ResourceContext) -> None:
        await self.destroy(context, await fetch(context, self.kind, context.id))

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the UUID as every attribute, which suits types that only have an ID."""
        return dict.fromkeys(self.attributes, context.id)
