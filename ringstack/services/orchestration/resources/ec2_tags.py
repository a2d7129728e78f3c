"""The read-only `aws:` tags with which the EC2 API shows the stack of a resource.

Reference: AWS CloudFormation User Guide, "Resource tag".
"""

from __future__ import annotations

from core.sql import rows
from ringstack.services.ec2.mapping import ids, records
from ringstack.services.orchestration.amazon_names import stack_arn
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources.aws.target_groups import MEMBER_TYPE
from ringstack.services.orchestration.resources.base import ResourceContext

KINDS = {
    MEMBER_TYPE: ids.INSTANCE,
    "AWS::EC2::EIP": ids.ADDRESS,
    "AWS::EC2::Instance": ids.INSTANCE,
    "AWS::EC2::InternetGateway": ids.INTERNET_GATEWAY,
    "AWS::EC2::LaunchTemplate": ids.LAUNCH_TEMPLATE,
    "AWS::EC2::NatGateway": ids.NAT_GATEWAY,
    "AWS::EC2::NetworkInterface": ids.INTERFACE,
    "AWS::EC2::RouteTable": ids.ROUTE_TABLE,
    "AWS::EC2::SecurityGroup": ids.SECURITY_GROUP,
    "AWS::EC2::Subnet": ids.SUBNET,
    "AWS::EC2::VPC": ids.VPC,
    "AWS::EC2::Volume": ids.EBS_VOLUME,
}


async def record(context: ResourceContext) -> None:
    """Store the tags of a resource that exists, unless its type has none."""
    kind = KINDS.get(context.row["resolved_type"])
    if kind is None or not ids.UUID.fullmatch(context.id):
        return
    stored = await records.get_row(context.cloud, kind, context.id)
    if stored is None and not kind.table:
        return  # A new record would bring a deleted resource back.
    current = stored["data"].get("system_tags", {}) if stored else {}
    if (tags := current | await _tags_of(context)) != current:
        await records.update(context.cloud, kind, context.id, system_tags=tags)


async def _tags_of(context: ResourceContext) -> dict[str, str]:
    """Return a resource's tags. A member of a scaling group has those of its group."""
    stack, name, tags = context.stack, context.row["name"], {}
    if context.row["resolved_type"] == MEMBER_TYPE and (parent_id := stack["owner_id"]):
        async with context.service.database.read() as db:
            parent = await rows.by_id(db, stacks.TABLE, parent_id)
            group = await rows.first_by(
                db, stacks.RESOURCES, stack_id=parent_id, physical_id=stack["id"]
            )
        if parent is not None and group is not None:
            tags["aws:autoscaling:groupName"] = stack["id"]
            stack, name = parent, group["name"]
    arn = stack_arn(stack["name"], stack["id"], stack["project_id"], context.service.region)
    return tags | {
        "aws:cloudformation:logical-id": name,
        "aws:cloudformation:stack-id": arn,
        "aws:cloudformation:stack-name": stack["name"],
    }
