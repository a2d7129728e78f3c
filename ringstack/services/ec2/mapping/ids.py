"""EC2's resource types and IDs.

An EC2 ID is a prefix and the first 17 hexadecimal digits of the resource's UUID, so no table maps
one to the other. These digits hold 62 random bits.
"""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from core.errors import NotFound, Refused
from core.sql import rows
from ringstack.services.ec2 import tables
from ringstack.services.ec2.mapping.cloud import COMPUTE, IMAGE, NETWORK, VOLUME, Cloud
from ringstack.services.ec2.protocol import id_forms

DIGITS, UUID, EC2_ID = id_forms.DIGITS, id_forms.UUID, id_forms.EC2_ID


class Kind(NamedTuple):
    """A resource type.

    Attributes:
        name: EC2's `ResourceType`.
        prefix: The start of its IDs.
        error: Its error codes without `.NotFound` or `.Malformed`.
        table: The table of the OpenStack resources, or "" if the resources are only records.
        collection: The path of the OpenStack resources.
        key: The key of a resource in OpenStack's bodies, or "" if the resource is the body.
    """

    name: str
    prefix: str
    error: str
    table: str = ""
    collection: str = ""
    key: str = ""

    def ec2_id(self, uuid: str) -> str:
        """Return the EC2 ID of the resource with this UUID."""
        return f"{self.prefix}-{uuid.replace('-', '')[:DIGITS]}"

    def not_found(self, resource_id: str) -> NotFound:
        """Return EC2's error for a resource that does not exist."""
        display_id = self.ec2_id(resource_id) if UUID.fullmatch(resource_id) else resource_id[:80]
        return NotFound(
            f"{self.error}.NotFound", f"The {self.name} ID '{display_id}' does not exist"
        )

    def normalize(self, resource_id: str) -> str:
        """Return the EC2 ID for an EC2 ID or a UUID. Raises Refused if it is neither."""
        if UUID.fullmatch(resource_id):
            return self.ec2_id(resource_id)
        match = EC2_ID.fullmatch(resource_id)
        if match is None or match[1] != self.prefix:
            text = f'Invalid id: "{resource_id[:80]}" (expecting "{self.prefix}-...")'
            raise Refused(f"{self.error}.Malformed", text)
        return resource_id


def _neutron(name: str, prefix: str, error: str, key: str) -> Kind:
    return Kind(name, prefix, error, f"network_{key}", f"{NETWORK}/{key.replace('_', '-')}s", key)


INSTANCE = Kind(
    "instance", "i", "InvalidInstanceID", "compute_server", f"{COMPUTE}/servers", "server"
)
AMI = Kind("image", "ami", "InvalidAMIID", "image_image", f"{IMAGE}/images")
EBS_VOLUME = Kind("volume", "vol", "InvalidVolume", "block_volume", f"{VOLUME}/volumes", "volume")
SNAPSHOT = Kind(
    "snapshot", "snap", "InvalidSnapshot", "block_snapshot", f"{VOLUME}/snapshots", "snapshot"
)
VPC = _neutron("vpc", "vpc", "InvalidVpcID", "network")
SUBNET = _neutron("subnet", "subnet", "InvalidSubnetID", "subnet")
INTERFACE = _neutron("network-interface", "eni", "InvalidNetworkInterfaceID", "port")
ADDRESS = _neutron("elastic-ip", "eipalloc", "InvalidAllocationID", "floatingip")
SECURITY_GROUP = _neutron("security-group", "sg", "InvalidGroup", "security_group")
SECURITY_GROUP_RULE = _neutron(
    "security-group-rule", "sgr", "InvalidSecurityGroupRuleId", "security_group_rule"
)
INTERNET_GATEWAY = Kind("internet-gateway", "igw", "InvalidInternetGatewayID")
NAT_GATEWAY = Kind("natgateway", "nat", "InvalidNatGatewayID")
ROUTE_TABLE = Kind("route-table", "rtb", "InvalidRouteTableID")
KEY_PAIR = Kind("key-pair", "key", "InvalidKeyPair")
LAUNCH_TEMPLATE = Kind("launch-template", "lt", "InvalidLaunchTemplateId")
KINDS = (
    *(INSTANCE, AMI, EBS_VOLUME, SNAPSHOT, KEY_PAIR, LAUNCH_TEMPLATE),
    *(VPC, SUBNET, INTERFACE, ADDRESS, SECURITY_GROUP, SECURITY_GROUP_RULE),
    *(INTERNET_GATEWAY, NAT_GATEWAY, ROUTE_TABLE),
)


def kind_of(ec2_id: str) -> Kind:
    """Return the type that an EC2 ID's prefix names. Raises Refused if there is none."""
    prefix = ec2_id.rpartition("-")[0]
    for kind in KINDS:
        if kind.prefix == prefix:
            return kind
    raise Refused("InvalidID", f"The ID '{ec2_id[:80]}' is not valid")


def uuid_range(ec2_id: str) -> tuple[str, str]:
    """Return the first and the last UUID that a well-formed EC2 ID can stand for."""
    digits = ec2_id.rpartition("-")[2]
    start = f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:]}"
    return f"{start}000-{'0' * 12}", f"{start}fff-{'f' * 12}"


async def resolve(cloud: Cloud, kind: Kind, resource_id: str) -> str:
    """Return the UUID for an EC2 ID or a UUID.

    This grants no access: the resource may belong to another project. Use `resources.fetch` unless
    the UUID only goes to an OpenStack API, which checks the caller's rights.

    Raises:
        Refused: The ID is malformed.
        NotFound: No resource has this EC2 ID.
    """
    if UUID.fullmatch(resource_id):
        return resource_id
    first, last = uuid_range(kind.normalize(resource_id))
    record = tables.record.c
    statement = sa.select(record.id).where(
        record.project_id == cloud.project_id,
        record.kind == kind.name,
        record.id.between(first, last),
    )
    async with cloud.service.database.read() as db:
        matches = await rows.fetch_values(db, statement)
        if not matches and kind.table:
            native_id = sa.table(kind.table, sa.column("id", sa.String)).c.id
            matches = await rows.fetch_values(
                db, sa.select(native_id).where(native_id.between(first, last))
            )
    if not matches and kind is SECURITY_GROUP_RULE:  # A modified rule keeps its first EC2 ID.
        uuid = (await modified_rules(cloud)).get(resource_id)
        matches = [uuid] if uuid else []
    if len(matches) != 1:
        raise kind.not_found(resource_id)
    return str(matches[0])


async def modified_rules(cloud: Cloud) -> dict[str, str]:
    """Return the UUIDs of the project's modified security group rules, by their first EC2 IDs."""
    record = tables.record.c
    statement = sa.select(record.data["ec2_id"].as_string(), record.id).where(
        record.project_id == cloud.project_id, record.kind == SECURITY_GROUP_RULE.name
    )
    async with cloud.service.database.read() as db:
        return {ec2_id: uuid for ec2_id, uuid in await db.execute(statement) if ec2_id}


async def resolve_reference(cloud: Cloud, kind: Kind, reference: str) -> str:
    """Return the UUID for an EC2 ID of this type, and any other text, such as a name, unchanged."""
    match = EC2_ID.fullmatch(reference)
    if match is None or match[1] != kind.prefix or len(match[2]) != DIGITS:
        return reference
    return await resolve(cloud, kind, reference)
