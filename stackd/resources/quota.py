"""`OS::*::Quota`: how much of a service a project may have. Administrators alone have that in stacks."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from stackd.fault import TemplateFault
from stackd.resources.base import IN_PLACE, REPLACE, Property, ResourceContext, not_built
from stackd.resources.identity import PROJECTS
from stackd.resources.rest_resource import ApiKind


def limits(*names: str) -> dict[str, Property]:
    """A project, and what it may have."""
    limit = Property("integer", change=IN_PLACE, least=-1, description="-1: as much as there is")
    return {
        "project": Property(required=True, change=REPLACE, refers="project"),
        **dict.fromkeys(names, limit),
    }


class Quota(ApiKind):
    """Limits of one project; for what its template does not say it has the same as everybody. It goes, and all are the same."""

    for_admins = True

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """At least one limit."""
        found = super().checked(given, place)
        if all(one is None for name, one in found.items() if name != "project"):
            raise TemplateFault("it needs a limit", place)
        return found

    async def _limit(self, task: ResourceContext, name: str) -> None:
        """Forget what was, and set these."""
        path = f"{self.path}/{name}"
        with contextlib.suppress(NotFound):  # it had none of its own
            await self.ask(task, "DELETE", path)
        given = {key: one for key, one in task.properties.items() if one is not None}
        del given["project"]
        await self.ask(task, "PUT", path, {self.singular: given})

    async def create(self, task: ResourceContext) -> str:
        """They are known by their project."""
        name = await task.find(PROJECTS, "projects", task.properties["project"], as_admin=True)
        await self._limit(task, name)
        return name

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """The same."""
        del changed
        await self._limit(task, task.id)

    async def is_gone(self, task: ResourceContext) -> bool:
        """At once."""
        del task
        return True


class ServerQuota(Quota):
    """OS::Nova::Quota."""

    path, singular = "/compute/v2.1/os-quota-sets", "quota_set"
    properties: ClassVar = limits(
        *("cores", "instances", "key_pairs", "metadata_items", "ram"),
        *("server_groups", "server_group_members"),
    ) | not_built(
        *("fixed_ips", "floating_ips", "security_groups", "security_group_rules"),
        *("injected_files", "injected_file_content_bytes", "injected_file_path_bytes"),
    )


class VolumeQuota(Quota):
    """OS::Cinder::Quota."""

    path, singular = "/volume/v3/os-quota-sets", "quota_set"
    properties: ClassVar = limits(
        "backup_gigabytes", "backups", "gigabytes", "snapshots", "volumes"
    )


class NetworkQuota(Quota):
    """OS::Neutron::Quota."""

    path, singular = "/network/v2.0/quotas", "quota"
    properties: ClassVar = limits(
        *("floatingip", "network", "port", "router", "security_group", "security_group_rule"),
        *("subnet", "subnetpool"),
    ) | not_built("rbac_policy")


KINDS = {
    "OS::Cinder::Quota": VolumeQuota(),
    "OS::Neutron::Quota": NetworkQuota(),
    "OS::Nova::Quota": ServerQuota(),
}
