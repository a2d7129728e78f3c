"""`OS::Keystone::*` resource types, for administrators only.

They cover domains, projects, users, groups, roles, role assignments and the catalog.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import rest_resource
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
)
from ringstack.services.orchestration.template.hot import section
from ringstack.services.orchestration.template.resolver import UNKNOWN

BASE = "/identity/v3"
PROJECTS = f"{BASE}/projects"
TEXT = Property(change=IN_PLACE)
DESCRIPTION = Property(default="", change=IN_PLACE)
ENABLED = Property("boolean", default=True, change=IN_PLACE)
# Heat tries to change the domain in place, and Keystone rejects that.
DOMAIN = Property(default="default", change=UNSUPPORTED, refers="domain")
ROLES = Property("list", default=[], change=IN_PLACE, description="role, with project or domain")


class IdentityResource(rest_resource.RestResource):
    """Base class for Identity API resource types."""

    admin_only, update_method = True, "PATCH"
    names: ClassVar = {
        "domain": "domain_id",
        "parent": "parent_id",
        "default_project": "default_project_id",
    }
    omitted_properties: ClassVar = frozenset({"roles", "groups"})
    attribute_fields: ClassVar = {"enabled_flag": "enabled"}

    async def resolve_id(self, context: ResourceContext, object_type: str, name: Any) -> str:
        """Resolve a Keystone object's name or ID to its ID. Raises NotFound."""
        return await context.find(f"{BASE}/{object_type}s", f"{object_type}s", name, as_admin=True)

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving domain and project names to IDs."""
        fields = await super().request_body(context, properties)
        for name, object_type in (
            ("domain_id", "domain"),
            ("parent_id", "project"),
            ("default_project_id", "project"),
        ):
            if name in fields:
                fields[name] = await self.resolve_id(context, object_type, fields[name])
        return fields


class Domain(IdentityResource):
    """OS::Keystone::Domain: an identity domain."""

    path, singular = f"{BASE}/domains", "domain"
    properties: ClassVar = {"name": TEXT, "description": DESCRIPTION, "enabled": ENABLED}
    attributes: ClassVar = rest_resource.service_attributes("name", "description", "enabled_flag")

    async def remove(self, context: ResourceContext) -> None:
        """Disable and then delete the domain, because an enabled one cannot be deleted."""
        await self.request(
            context, "PATCH", f"{self.path}/{context.id}", {"domain": {"enabled": False}}
        )
        await super().remove(context)


class Project(IdentityResource):
    """OS::Keystone::Project: a project."""

    path, singular = PROJECTS, "project"
    properties: ClassVar = {
        "name": TEXT,
        "domain": DOMAIN,
        "description": DESCRIPTION,
        "enabled": ENABLED,
        "parent": Property(change=REPLACE, refers="project"),
        "tags": Property("list", default=[], change=IN_PLACE),
    }
    attributes: ClassVar = rest_resource.service_attributes(
        "name", "domain_id", "parent_id", "enabled", "enabled_flag", "is_domain"
    )


class Role(IdentityResource):
    """OS::Keystone::Role: a role, which is global if it has no domain."""

    path, singular = f"{BASE}/roles", "role"
    properties: ClassVar = {"name": TEXT, "domain": Property(change=REPLACE, refers="domain")}
    attributes: ClassVar = rest_resource.service_attributes("name", "domain_id")


class Region(IdentityResource):
    """OS::Keystone::Region: a region, whose ID is its name."""

    path, singular = f"{BASE}/regions", "region"
    names: ClassVar = {"parent_region": "parent_region_id"}
    properties: ClassVar = {
        "id": Property(change=REPLACE),
        "parent_region": TEXT,
        "description": DESCRIPTION,
        "enabled": ENABLED,
    }


class CatalogService(IdentityResource):
    """OS::Keystone::Service: a service in the catalog."""

    path, singular = f"{BASE}/services", "service"
    properties: ClassVar = {
        "name": TEXT,
        "type": Property(required=True, change=IN_PLACE),
        "description": DESCRIPTION,
        "enabled": ENABLED,
    }


class Endpoint(IdentityResource):
    """OS::Keystone::Endpoint: a service endpoint in the catalog."""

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

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving the service name to an ID."""
        fields = await super().request_body(context, properties)
        if "service_id" in fields:
            fields["service_id"] = await self.resolve_id(context, "service", fields["service_id"])
        return fields


class RoleAssignee(IdentityResource):
    """Base class for types that can have role assignments."""

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate that each role assignment names exactly one project or domain."""
        validated = super().validate_properties(values, location)
        for assignment in validated["roles"] if isinstance(validated["roles"], list) else ():
            if assignment is UNKNOWN:
                continue
            fields = section(assignment, f"{location}.roles")
            parts = {name for name, value in fields.items() if value is not None}
            if parts not in ({"role", "project"}, {"role", "domain"}):
                text = "each assignment must have a role and either a project or a domain"
                raise TemplateFault(text, f"{location}.roles")
        return validated

    async def assignment_paths(
        self, context: ResourceContext, assignee_id: str, values: Mapping[str, Any]
    ) -> set[str]:
        """Return the API paths of the requested role assignments and group memberships.

        Raises:
            NotFound: A referenced object does not exist.
        """
        paths = set()
        for assignment in values.get("roles") or ():
            object_type = "project" if assignment.get("project") else "domain"
            target = await self.resolve_id(context, object_type, assignment.get(object_type, ""))
            role = await self.resolve_id(context, "role", assignment["role"])
            paths.add(f"{object_type}s/{target}/{self.singular}s/{assignee_id}/roles/{role}")
        for name in values.get("groups") or ():
            paths.add(f"groups/{await self.resolve_id(context, 'group', name)}/users/{assignee_id}")
        return paths

    async def sync_assignments(
        self, context: ResourceContext, assignee_id: str, values: Mapping[str, Any]
    ) -> None:
        """Add the requested role assignments and group memberships.

        Remove those that this resource added earlier and no longer lists.
        """
        before = set(context.data.get("links", ()))
        after = await self.assignment_paths(context, assignee_id, values)
        for path in sorted(after - before):
            await self.request(context, "PUT", f"{BASE}/{path}")
        for path in sorted(before - after):
            # The assignment may have been deleted with its project.
            with contextlib.suppress(NotFound):
                await self.request(context, "DELETE", f"{BASE}/{path}")
        context.data["links"] = sorted(after)

    async def create(self, context: ResourceContext) -> str:
        """Create the object with its roles and group memberships."""
        assignee_id = await super().create(context)
        await self.sync_assignments(context, assignee_id, context.properties)
        return assignee_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the object with its roles and group memberships."""
        await super().update(context, changed)
        await self.sync_assignments(context, context.id, context.properties)


class Group(RoleAssignee):
    """OS::Keystone::Group: a group of users."""

    path, singular = f"{BASE}/groups", "group"
    properties: ClassVar = {
        "name": TEXT,
        "domain": DOMAIN,
        "description": DESCRIPTION,
        "roles": ROLES,
    }
    attributes: ClassVar = rest_resource.service_attributes("name", "domain_id")


class User(RoleAssignee):
    """OS::Keystone::User: a user."""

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
    attributes: ClassVar = rest_resource.service_attributes(
        "name", "domain_id", "default_project_id", "enabled", "enabled_flag", "password_expires_at"
    )


class UserRoles(RoleAssignee):
    """OS::Keystone::UserRoleAssignment: role assignments for an existing user."""

    path, singular = f"{BASE}/users", "user"
    removes_immediately = True
    properties: ClassVar = {
        "user": Property(required=True, change=REPLACE, refers="user"),
        "roles": ROLES,
    }

    async def create(self, context: ResourceContext) -> str:
        """Assign the roles."""
        assignee_id = await self.resolve_id(
            context, self.singular, context.properties[self.singular]
        )
        await self.sync_assignments(context, assignee_id, context.properties)
        return assignee_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Add and remove role assignments to match the properties."""
        del changed
        await self.sync_assignments(context, context.id, context.properties)

    async def remove(self, context: ResourceContext) -> None:
        """Remove all role assignments, leaving the user or group in place."""
        await self.sync_assignments(context, context.id, {})


class GroupRoles(UserRoles):
    """OS::Keystone::GroupRoleAssignment: role assignments for an existing group."""

    path, singular = f"{BASE}/groups", "group"
    properties: ClassVar = {
        "group": Property(required=True, change=REPLACE, refers="group"),
        "roles": ROLES,
    }


RESOURCE_TYPES = {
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
