"""`OS::Nova::*` that administrators make: flavors, and groups of hosts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from stackd.resources.base import IN_PLACE, REPLACE, Property, ResourceContext
from stackd.resources.identity import PROJECTS
from stackd.resources.rest_resource import ApiKind
from stackd.resources.server import BASE


class Flavor(ApiKind):
    """OS::Nova::Flavor."""

    path, singular, for_admins = f"{BASE}/flavors", "flavor", True
    names: ClassVar = {
        "flavorid": "id",
        "ephemeral": "OS-FLV-EXT-DATA:ephemeral",
        "is_public": "os-flavor-access:is_public",
    }
    left_out: ClassVar = frozenset({"extra_specs", "tenants"})
    told_as: ClassVar = {"is_public": "os-flavor-access:is_public"}
    attributes: ClassVar = {"is_public": "whether all projects have it", "extra_specs": ""}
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
            "list", default=[], change=IN_PLACE, description="projects that have it"
        ),
    }

    async def create(self, task: ResourceContext) -> str:
        """With what it asks of hosts, for all projects or for some; one that is not public is the stack's own project's."""
        made = await super().create(task)
        given = task.properties
        await self.specify(task, f"{self.path}/{made}/os-extra_specs", given["extra_specs"])
        await self._give(task, made)
        return made

    async def _projects(self, task: ResourceContext, given: Mapping[str, Any]) -> set[str]:
        names = given["tenants"] or ([] if given["is_public"] else [task.stack["project_id"]])
        return {await task.find(PROJECTS, "projects", one, as_admin=True) for one in names}

    async def _give(self, task: ResourceContext, flavor_id: str) -> None:
        """These projects have it, and of those that it was given to before no other."""
        now = await self._projects(task, task.properties)
        before = set(task.data.get("projects", ()))
        for verb, several in (("add", now - before), ("remove", before - now)):
            for project in sorted(several):
                body = {f"{verb}TenantAccess": {"tenant": project}}
                await self.ask(task, "POST", f"{self.path}/{flavor_id}/action", body)
        task.data["projects"] = sorted(now)

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """What it asks of hosts can change, and who has it."""
        path = f"{self.path}/{task.id}/os-extra_specs"
        await self.specify(task, path, task.properties["extra_specs"])
        if "tenants" in changed:
            if "projects" not in task.data:  # an earlier version has made it
                task.data["projects"] = await self._projects(task, task.row["properties"])
            await self._give(task, task.id)


class HostAggregate(ApiKind):
    """OS::Nova::HostAggregate."""

    path, singular, for_admins = f"{BASE}/os-aggregates", "aggregate", True
    left_out: ClassVar = frozenset({"hosts", "metadata"})
    properties: ClassVar = {
        "name": Property(required=True, change=IN_PLACE),
        "availability_zone": Property(change=IN_PLACE),
        "hosts": Property("list", default=[], change=IN_PLACE),
        "metadata": Property("map", default={}, change=IN_PLACE),
    }

    async def _become(self, task: ResourceContext, name: str, wanted: Mapping[str, Any]) -> None:
        """It has these hosts and this metadata, and nothing that it was given before."""

        async def act(**action: Any) -> None:
            await self.ask(task, "POST", f"{self.path}/{name}/action", action)

        before, after = task.data.get("hosts", []), list(wanted["hosts"] or ())
        for one in (host for host in before if host not in after):
            await act(remove_host={"host": one})
        for one in (host for host in after if host not in before):
            await act(add_host={"host": one})
        texts = {key: str(one) for key, one in (wanted["metadata"] or {}).items()}
        if metadata := dict.fromkeys(task.data.get("metadata", ())) | texts:
            await act(set_metadata={"metadata": metadata})
        task.data |= {"hosts": after, "metadata": list(texts)}

    async def create(self, task: ResourceContext) -> str:
        """With its hosts."""
        made = await super().create(task)
        await self._become(task, made, task.properties)
        return made

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """The same."""
        await super().update(task, changed)
        await self._become(task, task.id, task.properties)

    async def remove(self, task: ResourceContext) -> None:
        """While hosts are in it, it stays."""
        await self._become(task, task.id, {"hosts": (), "metadata": {}})
        await super().remove(task)


KINDS = {
    "OS::Nova::Flavor": Flavor(),
    "OS::Nova::HostAggregate": HostAggregate(),
}
