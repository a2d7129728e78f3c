"""Nova API path, microversions and flavor lookup for the `OS::Nova::*` resource types."""

from __future__ import annotations

from typing import Any

from ringstack.services.orchestration.resources.base import ResourceContext

BASE = "/compute/v2.1"
TAGS_MICROVERSION = "compute 2.26"
KEY_TYPE_MICROVERSION = "compute 2.2"
GROUP_RULES_MICROVERSION = "compute 2.64"
# Supports interface tags, multiattach volumes, volume types and new user data on rebuild, but not
# personality files.
EXTENDED_MICROVERSION = "compute 2.67"


async def resolve_flavor(context: ResourceContext, name: Any) -> str:
    """Return the ID of the flavor with the given ID or name."""
    return await context.find(f"{BASE}/flavors", "flavors", name)
