"""The `OS::Heat::ResourceChain` resource type."""

from __future__ import annotations

from typing import Any, ClassVar

from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nested import ResourceGroup
from ringstack.services.orchestration.template.resolver import RESULT_CHARS_MAX, UNKNOWN, json_size


class ResourceChain(ResourceGroup):
    """OS::Heat::ResourceChain: one resource per listed type, with shared properties.

    They are created concurrently or in sequence.
    """

    properties: ClassVar = {
        "resources": Property("list", required=True, change=IN_PLACE),
        "resource_properties": Property("map", default={}, change=IN_PLACE),
        "concurrent": Property("boolean", default=False, change=IN_PLACE),
    }

    def member_definitions(self, context: ResourceContext) -> dict[str, Any]:
        """Return the chain's resource definitions by index."""
        values, definitions = context.properties, dict[str, Any]()
        for number, type_name in enumerate(values["resources"]):
            definitions[str(number)] = {
                "type": type_name,
                "properties": values["resource_properties"],
            }
            if number and not values["concurrent"]:
                definitions[str(number)]["depends_on"] = str(number - 1)
        return definitions

    def sample_members(self, context: ResourceContext) -> dict[str, Any]:
        """Return one example member for each distinct type."""
        values = context.properties
        type_names = () if values["resources"] is UNKNOWN else values["resources"]
        first = {
            str(type_name): (number, type_name)
            for number, type_name in reversed(list(enumerate(type_names)))
        }
        if len(first) * json_size(values["resource_properties"]) > RESULT_CHARS_MAX:
            return {}
        return {
            str(number): {"type": type_name, "properties": values["resource_properties"]}
            for number, type_name in sorted(first.values())
        }


RESOURCE_TYPES: dict[str, ResourceType] = {"OS::Heat::ResourceChain": ResourceChain()}
