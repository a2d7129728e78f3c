"""The `OS::Nova::ServerGroup` resource type."""

from __future__ import annotations

from typing import ClassVar

from core.errors import Refused
from ringstack.services.orchestration.resources.base import REPLACE, Property, ResourceContext
from ringstack.services.orchestration.resources.nova_api import BASE, GROUP_RULES_MICROVERSION
from ringstack.services.orchestration.resources.rest_resource import RestResource


class ServerGroup(RestResource):
    """OS::Nova::ServerGroup."""

    path, singular = f"{BASE}/os-server-groups", "server_group"
    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "policies": Property(
            "list",
            default=["anti-affinity"],
            allowed=("anti-affinity", "affinity", "soft-anti-affinity", "soft-affinity"),
            change=REPLACE,
        ),
        "rules": Property(
            "map", parts={"max_server_per_host": Property("integer", minimum=1)}, change=REPLACE
        ),
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the group with exactly one policy and optional rules."""
        properties = context.properties
        if len(properties["policies"]) != 1:
            raise Refused("Refused", "a group must have exactly one policy")
        body = {
            "name": properties["name"] or context.generated_name(),
            "policy": properties["policies"][0],
        }
        body |= {"rules": properties["rules"]} if properties["rules"] else {}
        return await context.create(
            self.path, self.singular, body, version=GROUP_RULES_MICROVERSION
        )
