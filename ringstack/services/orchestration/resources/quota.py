"""`OS::*::Quota` types, which set a project's quotas. They need an administrator."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    not_implemented,
)
from ringstack.services.orchestration.resources.identity import PROJECTS
from ringstack.services.orchestration.resources.rest_resource import RestResource


def limit_properties(*names: str) -> dict[str, Property]:
    """Return the property schemas for a project and the named limits."""
    limit = Property("integer", change=IN_PLACE, minimum=-1, description="-1 means unlimited")
    return {
        "project": Property(required=True, change=REPLACE, refers="project"),
        **dict.fromkeys(names, limit),
    }


class Quota(RestResource):
    """Base class for one project's quotas.

    Limits that the template omits use the defaults. Deleting the resource resets all limits to the
    defaults.
    """

    admin_only = removes_immediately = True

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, requiring at least one limit."""
        validated = super().validate_properties(values, location)
        if all(value is None for name, value in validated.items() if name != "project"):
            raise TemplateFault("at least one limit is required", location)
        return validated

    async def _set_limits(self, context: ResourceContext, project_id: str) -> None:
        """Reset the project's quotas, then set the requested limits."""
        path = f"{self.path}/{project_id}"
        with contextlib.suppress(NotFound):  # The project had no custom quotas.
            await self.request(context, "DELETE", path)
        values = {key: value for key, value in context.properties.items() if value is not None}
        del values["project"]
        await self.request(context, "PUT", path, {self.singular: values})

    async def create(self, context: ResourceContext) -> str:
        """Set the quotas and return the project's ID as the physical ID."""
        project_id = await context.find(
            PROJECTS, "projects", context.properties["project"], as_admin=True
        )
        await self._set_limits(context, project_id)
        return project_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Reset the quotas and set the new limits."""
        del changed
        await self._set_limits(context, context.id)


class ServerQuota(Quota):
    """OS::Nova::Quota: a project's compute quotas."""

    path, singular = "/compute/v2.1/os-quota-sets", "quota_set"
    properties: ClassVar = limit_properties(
        *("cores", "instances", "key_pairs", "metadata_items", "ram"),
        *("server_groups", "server_group_members"),
    ) | not_implemented(
        *("fixed_ips", "floating_ips", "security_groups", "security_group_rules"),
        *("injected_files", "injected_file_content_bytes", "injected_file_path_bytes"),
    )


class VolumeQuota(Quota):
    """OS::Cinder::Quota: a project's block storage quotas."""

    path, singular = "/volume/v3/os-quota-sets", "quota_set"
    properties: ClassVar = limit_properties(
        "backup_gigabytes", "backups", "gigabytes", "snapshots", "volumes"
    )


class NetworkQuota(Quota):
    """OS::Neutron::Quota: a project's network quotas."""

    path, singular = "/network/v2.0/quotas", "quota"
    properties: ClassVar = limit_properties(
        *("floatingip", "network", "port", "router", "security_group", "security_group_rule"),
        *("subnet", "subnetpool"),
    ) | not_implemented("rbac_policy")


RESOURCE_TYPES = {
    "OS::Cinder::Quota": VolumeQuota(),
    "OS::Neutron::Quota": NetworkQuota(),
    "OS::Nova::Quota": ServerQuota(),
}
