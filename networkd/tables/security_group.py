"""Tables for security groups, their rules and address groups."""

from __future__ import annotations

from typing import Annotated

from core.sql.table import Indexed, define_table, reference
from networkd.tables.metadata import StandardRow, metadata, partial_unique_index


class SecurityGroupRow(StandardRow):
    """A security group."""

    stateful: bool
    is_default: bool


security_group = define_table("network_security_group", metadata, SecurityGroupRow)


class SecurityGroupRuleRow(StandardRow):
    """A rule that allows traffic to or from the members of a security group."""

    security_group_id: Annotated[str, reference("network_security_group.id", index=True)]
    direction: str
    ethertype: str
    protocol: str | None
    port_range_min: int | None
    port_range_max: int | None
    remote_ip_prefix: str | None
    remote_group_id: Indexed | None
    remote_address_group_id: Indexed | None


security_group_rule = define_table("network_security_group_rule", metadata, SecurityGroupRuleRow)

partial_unique_index("uq_network_security_group_default", "is_default", security_group.c.project_id)


class AddressGroupRow(StandardRow):
    """A set of CIDRs that security group rules can reference."""

    addresses: list[str]


address_group = define_table("network_address_group", metadata, AddressGroupRow)
