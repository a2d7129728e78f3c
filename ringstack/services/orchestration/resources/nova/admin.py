"""`OS::Nova::*` types for administrators: flavors and host aggregates."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
)
from ringstack.services.orchestration.resources.identity import PROJECTS
from ringstack.services.orchestration.resources.nova_api import BASE
from ringstack.services.orchestration.resources.rest_resource import RestResource


class Flavor(RestResource):
    """OS::Nova::Flavor: a server flavor."""

    path, singular, admin_only = f"{BASE}/flavors", "flavor", True
    names: ClassVar = {
        "flavorid": "id",
        "ephemeral": "OS-FLV-EXT-DATA:ephemeral",
        "is_public": "os-flavor-access:is_public",
    }
    omitted_properties: ClassVar = frozenset({"extra_specs", "tenants"})
    attribute_fields: ClassVar = {"is_public": "os-flavor-access:is_public"}
    attributes: ClassVar = {"is_public": "whether all projects can use it", "extra_specs": ""}
    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "flavorid": Property(change=REPLACE),
        "ram": Property("integer", required=True, description="MiB", change=REPLACE),
        "vcpus": Property("integer", required=True, change=REPLACE),
        "disk": Property("integer", default=0, description="GiB", change=REPLACE),
        "swap": Property("integer", default=0, description="MiB", change=REPLACE),
        "ephemeral": Property("integer", default=0, description="GiB", change=REPLACE),
        "rxtx_factor": Property("number", default=1.0, change=REPLACE),
        "extra_specs": Property("map", default={}, change=IN_PLACE),
        "is_public": Property("boolean", default=True, change=REPLACE),
        "tenants": Property(
            "list", default=[], change=IN_PLACE, description="projects that can use it"
        ),
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the flavor with its extra specs and project access.

        A private flavor without `tenants` is granted to the stack's project.
        """
        flavor_id = await super().create(context)
        values = context.properties
        await self.set_extra_specs(
            context, f"{self.path}/{flavor_id}/os-extra_specs", values["extra_specs"]
        )
        await self._sync_access(context, flavor_id)
        return flavor_id

    async def _projects(self, context: ResourceContext, values: Mapping[str, Any]) -> set[str]:
        names = values["tenants"] or ([] if values["is_public"] else [context.stack["project_id"]])
        return {
            await context.find(PROJECTS, "projects", project, as_admin=True) for project in names
        }

    async def _sync_access(self, context: ResourceContext, flavor_id: str) -> None:
        """Grant the requested projects access to the flavor.

        Revoke the access of projects that this resource added earlier and no longer lists.
        """
        requested = await self._projects(context, context.properties)
        before = set(context.data.get("projects", ()))
        for verb, project_ids in (("add", requested - before), ("remove", before - requested)):
            for project in sorted(project_ids):
                body = {f"{verb}TenantAccess": {"tenant": project}}
                await self.request(context, "POST", f"{self.path}/{flavor_id}/action", body)
        context.data["projects"] = sorted(requested)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the flavor's extra specs and project access."""
        path = f"{self.path}/{context.id}/os-extra_specs"
        await self.set_extra_specs(context, path, context.properties["extra_specs"])
        if "tenants" in changed:
            # An earlier release created the flavor without recording its projects.
            if "projects" not in context.data:
                context.data["projects"] = await self._projects(context, context.row["properties"])
            await self._sync_access(context, context.id)


class HostAggregate(RestResource):
    """OS::Nova::HostAggregate: a group of hosts with metadata."""

    path, singular, admin_only = f"{BASE}/os-aggregates", "aggregate", True
    omitted_properties: ClassVar = frozenset({"hosts", "metadata"})
    properties: ClassVar = {
        "name": Property(required=True, change=IN_PLACE),
        "availability_zone": Property(change=IN_PLACE),
        "hosts": Property("list", default=[], change=IN_PLACE),
        "metadata": Property("map", default={}, change=IN_PLACE),
    }

    async def _sync_hosts_and_metadata(
        self, context: ResourceContext, aggregate_id: str, values: Mapping[str, Any]
    ) -> None:
        """Add the requested hosts and metadata to the aggregate.

        Remove the hosts and metadata keys that this resource added earlier and no longer lists.
        """

        async def act(**action: Any) -> None:
            await self.request(context, "POST", f"{self.path}/{aggregate_id}/action", action)

        before, after = context.data.get("hosts", []), list(values["hosts"] or ())
        for host_name in (host for host in before if host not in after):
            await act(remove_host={"host": host_name})
        for host_name in (host for host in after if host not in before):
            await act(add_host={"host": host_name})
        texts = {key: str(value) for key, value in (values["metadata"] or {}).items()}
        if metadata := dict.fromkeys(context.data.get("metadata", ())) | texts:
            await act(set_metadata={"metadata": metadata})
        context.data |= {"hosts": after, "metadata": list(texts)}

    async def create(self, context: ResourceContext) -> str:
        """Create the aggregate with its hosts and metadata."""
        aggregate_id = await super().create(context)
        await self._sync_hosts_and_metadata(context, aggregate_id, context.properties)
        return aggregate_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the aggregate with its hosts and metadata."""
        await super().update(context, changed)
        await self._sync_hosts_and_metadata(context, context.id, context.properties)

    async def remove(self, context: ResourceContext) -> None:
        """Remove the hosts and delete the aggregate, which must be empty."""
        await self._sync_hosts_and_metadata(context, context.id, {"hosts": (), "metadata": {}})
        await super().remove(context)


RESOURCE_TYPES = {"OS::Nova::Flavor": Flavor(), "OS::Nova::HostAggregate": HostAggregate()}
