"""`OS::Keystone::*`: domains, projects, users, groups and roles, who has which role where, and the catalog. Administrators alone have them in stacks."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from stackd.fault import TemplateFault
from stackd.resources.base import IN_PLACE, REPLACE, UNSUPPORTED, Property, ResourceContext
from stackd.resources.rest_resource import ApiKind, told
from stackd.template.functions import UNKNOWN

BASE = "/identity/v3"
PROJECTS = f"{BASE}/projects"
TEXT = Property(change=IN_PLACE)
DESCRIPTION = Property(default="", change=IN_PLACE)
ENABLED = Property("boolean", default=True, change=IN_PLACE)
# Heat tries to change the domain in place, and Keystone rejects that.
DOMAIN = Property(default="default", change=UNSUPPORTED, refers="domain")
ROLES = Property("list", default=[], change=IN_PLACE, description="role, with project or domain")


class IdentityKind(ApiKind):
    """What the Identity API has."""

    for_admins, method = True, "PATCH"
    names: ClassVar = {
        "domain": "domain_id",
        "parent": "parent_id",
        "default_project": "default_project_id",
    }
    left_out: ClassVar = frozenset({"roles", "groups"})
    told_as: ClassVar = {"enabled_flag": "enabled"}

    async def named(self, task: ResourceContext, noun: str, name: Any) -> str:
        """The id of a domain, project, user, group or role by id or name. Raises NotFound."""
        return await task.find(f"{BASE}/{noun}s", f"{noun}s", name, as_admin=True)

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Its domain and its projects by name as well."""
        found = await super().body(task, properties)
        for name, noun in (
            ("domain_id", "domain"),
            ("parent_id", "project"),
            ("default_project_id", "project"),
        ):
            if name in found:
                found[name] = await self.named(task, noun, found[name])
        return found


class Domain(IdentityKind):
    """OS::Keystone::Domain."""

    path, singular = f"{BASE}/domains", "domain"
    properties: ClassVar = {"name": TEXT, "description": DESCRIPTION, "enabled": ENABLED}
    attributes: ClassVar = told("name", "description", "enabled_flag")

    async def remove(self, task: ResourceContext) -> None:
        """One that is enabled cannot be deleted."""
        await self.ask(task, "PATCH", f"{self.path}/{task.id}", {"domain": {"enabled": False}})
        await super().remove(task)


class Project(IdentityKind):
    """OS::Keystone::Project."""

    path, singular = PROJECTS, "project"
    properties: ClassVar = {
        "name": TEXT,
        "domain": DOMAIN,
        "description": DESCRIPTION,
        "enabled": ENABLED,
        "parent": Property(change=REPLACE, refers="project"),
        "tags": Property("list", default=[], change=IN_PLACE),
    }
    attributes: ClassVar = told(
        "name", "domain_id", "parent_id", "enabled", "enabled_flag", "is_domain"
    )


class Role(IdentityKind):
    """OS::Keystone::Role; one without a domain is everybody's."""

    path, singular = f"{BASE}/roles", "role"
    properties: ClassVar = {"name": TEXT, "domain": Property(change=REPLACE, refers="domain")}
    attributes: ClassVar = told("name", "domain_id")


class Region(IdentityKind):
    """OS::Keystone::Region: its id is its name."""

    path, singular = f"{BASE}/regions", "region"
    names: ClassVar = {"parent_region": "parent_region_id"}
    properties: ClassVar = {
        "id": Property(change=REPLACE),
        "parent_region": TEXT,
        "description": DESCRIPTION,
        "enabled": ENABLED,
    }


class CatalogService(IdentityKind):
    """OS::Keystone::Service: what the catalog has endpoints of."""

    path, singular = f"{BASE}/services", "service"
    properties: ClassVar = {
        "name": TEXT,
        "type": Property(required=True, change=IN_PLACE),
        "description": DESCRIPTION,
        "enabled": ENABLED,
    }


class Endpoint(IdentityKind):
    """OS::Keystone::Endpoint."""

    path, singular = f"{BASE}/endpoints", "endpoint"
    names: ClassVar = {"service": "service_id", "region": "region_id"}
    properties: ClassVar = {
        "name": TEXT,
        "service": Property(required=True, change=IN_PLACE),
        "interface": Property(
            default="public", allowed=("public", "internal", "admin"), change=IN_PLACE
        ),
        "url": Property(required=True, change=IN_PLACE),
        "region": TEXT,
        "enabled": ENABLED,
    }

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Its service by name as well."""
        found = await super().body(task, properties)
        if "service_id" in found:
            found["service_id"] = await self.named(task, "service", found["service_id"])
        return found


class Holder(IdentityKind):
    """Who can have roles."""

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """Each role is for one project or one domain."""
        found = super().checked(given, place)
        for one in found["roles"] if isinstance(found["roles"], list) else ():
            if one is UNKNOWN:
                continue
            parts = {name for name, value in one.items() if value is not None}
            if parts not in ({"role", "project"}, {"role", "domain"}):
                text = "each has a role, and either a project or a domain"
                raise TemplateFault(text, f"{place}.roles")
        return found

    async def links(
        self, task: ResourceContext, holder_id: str, given: Mapping[str, Any]
    ) -> set[str]:
        """Paths that are there as long as what the properties say of roles and groups holds. Raises NotFound."""
        found = set()
        for one in given.get("roles") or ():
            noun = "project" if one.get("project") else "domain"
            target = await self.named(task, noun, one[noun])
            role = await self.named(task, "role", one["role"])
            found.add(f"{noun}s/{target}/{self.singular}s/{holder_id}/roles/{role}")
        for name in given.get("groups") or ():
            found.add(f"groups/{await self.named(task, 'group', name)}/users/{holder_id}")
        return found

    async def link(self, task: ResourceContext, holder_id: str, wanted: Mapping[str, Any]) -> None:
        """Give it these, and take what it was given before."""
        before, after = set(task.data.get("links", ())), await self.links(task, holder_id, wanted)
        for path in sorted(after - before):
            await self.ask(task, "PUT", f"{BASE}/{path}")
        for path in sorted(before - after):
            with contextlib.suppress(NotFound):  # with its project, perhaps
                await self.ask(task, "DELETE", f"{BASE}/{path}")
        task.data["links"] = sorted(after)

    async def create(self, task: ResourceContext) -> str:
        """With its roles and groups."""
        made = await super().create(task)
        await self.link(task, made, task.properties)
        return made

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """The same."""
        await super().update(task, changed)
        await self.link(task, task.id, task.properties)


class Group(Holder):
    """OS::Keystone::Group."""

    path, singular = f"{BASE}/groups", "group"
    properties: ClassVar = {
        "name": TEXT,
        "domain": DOMAIN,
        "description": DESCRIPTION,
        "roles": ROLES,
    }
    attributes: ClassVar = told("name", "domain_id")


class User(Holder):
    """OS::Keystone::User."""

    path, singular = f"{BASE}/users", "user"
    properties: ClassVar = {
        "name": TEXT,
        "domain": DOMAIN,
        "description": DESCRIPTION,
        "enabled": ENABLED,
        "email": TEXT,
        "password": TEXT,
        "default_project": TEXT,
        "groups": Property("list", default=[], change=IN_PLACE),
        "roles": ROLES,
    }
    attributes: ClassVar = told(
        "name", "domain_id", "default_project_id", "enabled", "enabled_flag", "password_expires_at"
    )


class UserRoles(Holder):
    """OS::Keystone::UserRoleAssignment: roles of a user who is there."""

    path, singular = f"{BASE}/users", "user"
    properties: ClassVar = {
        "user": Property(required=True, change=REPLACE, refers="user"),
        "roles": ROLES,
    }

    async def create(self, task: ResourceContext) -> str:
        """Give them."""
        holder_id = await self.named(task, self.singular, task.properties[self.singular])
        await self.link(task, holder_id, task.properties)
        return holder_id

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Give and take."""
        del changed
        await self.link(task, task.id, task.properties)

    async def remove(self, task: ResourceContext) -> None:
        """Take them all; who had them stays."""
        await self.link(task, task.id, {})

    async def is_gone(self, task: ResourceContext) -> bool:
        """They are taken at once."""
        del task
        return True


class GroupRoles(UserRoles):
    """OS::Keystone::GroupRoleAssignment: the same for a group."""

    path, singular = f"{BASE}/groups", "group"
    properties: ClassVar = {
        "group": Property(required=True, change=REPLACE, refers="group"),
        "roles": ROLES,
    }


KINDS = {
    "OS::Keystone::Domain": Domain(),
    "OS::Keystone::Endpoint": Endpoint(),
    "OS::Keystone::Group": Group(),
    "OS::Keystone::GroupRoleAssignment": GroupRoles(),
    "OS::Keystone::Project": Project(),
    "OS::Keystone::Region": Region(),
    "OS::Keystone::Role": Role(),
    "OS::Keystone::Service": CatalogService(),
    "OS::Keystone::User": User(),
    "OS::Keystone::UserRoleAssignment": UserRoles(),
}
