"""An update must not be accepted and ignored.

`Resource.changed_columns` drops the attributes that have no column of the same name.
"""

from __future__ import annotations

from typing import Any

import pytest

import networkd.app  # noqa: F401 - Defines every resource type.
from networkd.api.resource import Resource

# Attributes without a column of their name, which the resource's `update` method handles.
HANDLED = {
    "network": {
        "provider:network_type",
        "provider:physical_network",
        "provider:segmentation_id",
        "router:external",
    },
    "port": {
        "binding:host_id",
        "binding:profile",
        "binding:vnic_type",
        "fixed_ips",
        "security_groups",
    },
    "port_forwarding": {
        "external_port",
        "external_port_range",
        "internal_port",
        "internal_port_range",
    },
    "router": {"external_gateway_info"},
}
# Attributes whose type accepts only one value, so that an update cannot change them.
CONSTANT = {
    "router": {"distributed", "ha"},
    "subnet": {"segment_id"},
    "subnetpool": {"address_scope_id"},
}


@pytest.mark.parametrize(
    "resource", [resource for resource in Resource.__subclasses__() if resource.updatable]
)
def test_updatable_attributes_are_columns_or_handled(resource: type[Resource[Any, Any]]) -> None:
    without_column = resource.attributes.updatable - {column.name for column in resource.table.c}
    name = resource.singular
    assert without_column == HANDLED.get(name, set()) | CONSTANT.get(name, set())
