"""Comparison of properties by the objects they refer to, not by their spelling.

Changing an image from its name to its ID, or `network_id` to `network`, changes nothing. Heat
achieves the same with its translation rules.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from core.errors import NotFound, Refused
from ringstack.services.orchestration.resources import ec2_ids
from ringstack.services.orchestration.resources.base import (
    ID_PATTERN,
    Property,
    ResourceContext,
    ResourceType,
    is_empty,
)
from ringstack.services.orchestration.resources.registry import is_same_type, resource_type_of
from ringstack.services.orchestration.template.resolver import has_unknown

# Key in a resource's data: the ID that each name had when it was applied, by "type:name".
# The name may since have been changed, or reused for another object.
RESOLVED = "resolved"
# The types that accept both an EC2 ID and a UUID.
EC2_TYPES = ("AWS::EC2::", "AWS::AutoScaling::", "AWS::ElasticLoadBalancingV2::")
IDENTITY_TYPES = ("domain", "group", "project", "user")
COLLECTIONS = {
    "flavor": "/compute/v2.1/flavors",
    "image": "/image/v2/images?limit=1000",
    "security_group": "/network/v2.0/security-groups",
    "volume_type": "/volume/v3/types",
    **{
        name: f"/network/v2.0/{name}s"
        for name in ("network", "port", "router", "subnet", "subnetpool")
    },
    **{name: f"/load-balancer/v2/lbaas/{name}s" for name in ("listener", "loadbalancer", "pool")},
    **{name: f"/identity/v3/{name}s" for name in IDENTITY_TYPES},
}


def has_references(schemas: Mapping[str, Property]) -> bool:
    """Return True if a property in `schemas`, or a part of one, refers to another object."""
    return any(schema.refers or has_references(schema.parts or {}) for schema in schemas.values())


class _Resolver:
    """Converter of property values to a canonical form with IDs and without aliases."""

    def __init__(self, context: ResourceContext, recorded: Mapping[str, str]) -> None:
        self._task, self._recorded = context, recorded
        self.resolved: dict[str, str] = {}
        self.literal_ids: set[str] = set()

    async def canonical(
        self, schemas: Mapping[str, Property], values: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return `values` with object names resolved to IDs and property aliases renamed.

        Each alias becomes the property that it stands for. Empty values are omitted.
        """
        result = {}
        for name, value in values.items():
            schema = schemas.get(name, Property())
            if not is_empty(value) or value is False:
                result[schema.alias_of or name] = await self._value(schema, value)
        return result

    async def _value(self, schema: Property, value: Any) -> Any:
        if isinstance(value, list) and (schema.refers or schema.parts):
            items = [await self._value(schema, item) for item in value]
            return sorted(items, key=str) if schema.refers else items
        if isinstance(value, dict) and schema.parts:
            return await self.canonical(schema.parts, value)
        if isinstance(value, str) and schema.refers:
            return await self._id_of(schema.refers, value)
        return value

    async def _id_of(self, object_type: str, name: str) -> str:
        if ID_PATTERN.fullmatch(name) and (name != "default" or object_type == "domain"):
            self.literal_ids.add(name)
            return name
        key = f"{object_type}:{name}"
        try:
            self.resolved[key] = self._recorded.get(key) or await self._task.find(
                COLLECTIONS[object_type],
                f"{object_type}s",
                name,
                as_admin=object_type in IDENTITY_TYPES,
            )
        except Refused:  # Compared by spelling. Applying the property reports the lookup error.
            return name
        return self.resolved[key]


async def record(context: ResourceContext, resource_type: ResourceType) -> None:
    """Resolve the object names in the properties, and store their IDs in the resource data.

    A name from an earlier template stays stored as long as the resource refers to the same object,
    because a rollback would request that name again.

    Raises:
        Unavailable: A service that resolves names does not respond.
    """
    if context.row["resolved_type"].startswith(EC2_TYPES):
        with contextlib.suppress(NotFound):  # The operation that needs the resource reports this.
            await ec2_ids.resolve(context)
    if has_references(resource_type.properties):
        recorded = context.data.pop(RESOLVED, {})
        resolver = _Resolver(context, recorded)
        await resolver.canonical(resource_type.properties, context.properties)
        in_use = {*resolver.literal_ids, *resolver.resolved.values()}
        earlier = {key: object_id for key, object_id in recorded.items() if object_id in in_use}
        if resolved := earlier | resolver.resolved:
            context.data[RESOLVED] = resolved


async def equivalent_properties(
    context: ResourceContext, type_name: str, requested: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the `requested` properties that changed but still refer to the same objects.

    For example, the template now gives an image by name instead of by ID, or uses an alias of the
    property. The result maps property names to their requested values. It is empty if the resource
    has not been created or its type changes.

    Args:
        context: The existing resource with its stored properties.
        type_name: The requested resource type, after the resource registry is applied.
        requested: The requested properties. Those that contain UNKNOWN are never returned.

    Raises:
        Unavailable: A service that resolves names does not respond.
    """
    if context.row["physical_id"] is None or not is_same_type(
        context.row["resolved_type"], type_name
    ):
        return {}
    schemas = resource_type_of(type_name, context.row["name"]).properties
    spellings: dict[str, list[str]] = {}
    for name, schema in schemas.items():
        if has_references({name: schema}):
            spellings.setdefault(schema.alias_of or name, []).append(name)
    resolver = _Resolver(context, context.data.get(RESOLVED, {}))
    result = {
        name: value
        for name, value in requested.items()
        if type_name.startswith(EC2_TYPES)
        and value != context.properties.get(name)
        and ec2_ids.name_same_resources(context.properties.get(name), value, name)
    }
    for names in spellings.values():
        before = {name: context.properties.get(name) for name in names}
        after = {name: requested.get(name) for name in names}
        if before == after or has_unknown(after):
            continue
        if await resolver.canonical(schemas, before) == await resolver.canonical(schemas, after):
            result |= after
    return result
