"""Keystone API for `/v3/OS-EP-FILTER`: endpoint groups and project associations."""

from __future__ import annotations

from functools import partial
from typing import TypedDict

from authd.api import endpoints as endpoint_api
from authd.api import projects as project_api
from authd.api.resource import Resource, crud_routes
from authd.catalog import endpoint_filters, endpoints
from authd.catalog.endpoint_filters import ENDPOINT_LINKS, GROUP_LINKS, GROUPS
from authd.resource import projects
from authd.tables.endpoint_filter import (
    EndpointFilters,
    EndpointGroupRow,
    ProjectEndpointGroupRow,
    ProjectEndpointRow,
)
from core.api.call import ApiRequest
from core.api.fault import not_found
from core.api.fields import NOT_EMPTY, Name
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

BASE_PATH = "/v3/OS-EP-FILTER"


class _Optional(TypedDict, total=False):
    description: str | None


class _NewEndpointGroup(_Optional):
    name: Name
    filters: EndpointFilters


class _EndpointGroupChanges(_Optional, total=False):
    name: Name
    filters: EndpointFilters


CREATE_BODY = wrapped("endpoint_group", _NewEndpointGroup)
UPDATE_BODY = wrapped("endpoint_group", _EndpointGroupChanges, NOT_EMPTY)


def render(call: ApiRequest, row: EndpointGroupRow) -> JsonObject:
    """Render an endpoint group for a response."""
    self_url = call.url("v3", "OS-EP-FILTER", "endpoint_groups", row["id"])
    return {**row, "links": {"self": self_url}}


class EndpointGroups(Resource):
    """Operations on endpoint groups and their project associations."""

    def routes(self) -> list[Route]:
        item_path = f"{BASE_PATH}/endpoint_groups/{{endpoint_group_id}}"
        project_path = item_path + "/projects/{project_id}"
        check_rule = "identity:get_endpoint_group_in_project"
        return [
            *crud_routes(
                self, f"{BASE_PATH}/endpoint_groups", "endpoint_group", CREATE_BODY, UPDATE_BODY
            ),
            Route(
                "GET",
                f"{item_path}/projects",
                "identity:list_projects_associated_with_endpoint_group",
                self.projects,
            ),
            Route(
                "GET",
                f"{item_path}/endpoints",
                "identity:list_endpoints_associated_with_endpoint_group",
                self.endpoints,
            ),
            Route("PUT", project_path, "identity:add_endpoint_group_to_project", self.add, 204),
            Route("GET", project_path, check_rule, self.check),
            Route(
                "DELETE",
                project_path,
                "identity:remove_endpoint_group_from_project",
                self.remove,
                204,
            ),
            Route(
                "GET",
                f"{BASE_PATH}/projects/{{project_id}}/endpoint_groups",
                "identity:list_endpoint_groups_for_project",
                self.list_for_project,
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List endpoint groups."""
        call.allow()
        statement = select_by_query(GROUPS, call.query, "name")
        return await stored_collection(
            self._database, call, "endpoint_groups", statement, render, "name"
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an endpoint group."""
        call.allow()
        attributes = call.body_as(_NewEndpointGroup)
        row: EndpointGroupRow = {
            "id": self._service.new_id(),
            "name": attributes["name"],
            "description": attributes.get("description"),
            "filters": attributes["filters"],
        }
        async with self._database.write() as db:
            await rows.insert(db, GROUPS, row)
        return {"endpoint_group": render(call, row)}

    async def _get(self, db: Connection, call: ApiRequest) -> EndpointGroupRow:
        call.allow()
        return await endpoint_filters.get_group(db, call.variables["endpoint_group_id"])

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an endpoint group."""
        async with self._database.read() as db:
            return {"endpoint_group": render(call, await self._get(db, call))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update an endpoint group."""
        attributes = call.body_as(_EndpointGroupChanges)
        async with self._database.write() as db:
            row = await self._get(db, call)
            changes: Partial[EndpointGroupRow] = {
                "name": attributes.get("name", row["name"]),
                "description": attributes.get("description", row["description"]),
                "filters": attributes.get("filters", row["filters"]),
            }
            await rows.update(db, GROUPS, row["id"], changes)
        return {"endpoint_group": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete an endpoint group."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            await rows.delete(db, GROUPS, GROUPS.c.id == row["id"])

    async def projects(self, call: ApiRequest) -> JsonObject:
        """List the projects associated with an endpoint group."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            project_rows = await endpoint_filters.get_projects(
                db, GROUP_LINKS, GROUP_LINKS.c.endpoint_group_id == row["id"]
            )
        return collection(call, "projects", project_rows, project_api.render_tagged, "name")

    async def endpoints(self, call: ApiRequest) -> JsonObject:
        """List the endpoints in an endpoint group."""
        async with self._database.read() as db:
            endpoint_rows = await endpoint_filters.get_group_endpoints(
                db, await self._get(db, call)
            )
        view = partial(endpoint_api.render, self._service)
        return collection(call, "endpoints", endpoint_rows, view)

    async def _association_key(self, db: Connection, call: ApiRequest) -> ProjectEndpointGroupRow:
        """Return the endpoint group ID and project ID in the path, or raise a 404 Fault."""
        row = await self._get(db, call)
        project = await projects.get(db, call.variables["project_id"])
        return {"endpoint_group_id": row["id"], "project_id": project["id"]}

    async def add(self, call: ApiRequest) -> None:
        """Associate an endpoint group with a project."""
        async with self._database.write() as db:
            await endpoint_filters.link(db, GROUP_LINKS, await self._association_key(db, call))

    async def check(self, call: ApiRequest) -> JsonObject:
        """Check that an endpoint group is associated with a project."""
        async with self._database.read() as db:
            pair = await self._association_key(db, call)
            if not await endpoint_filters.is_linked(db, GROUP_LINKS, pair):
                raise not_found("project association", "/".join(map(str, pair.values())))
        return {"project_endpoint_group": pair}

    async def remove(self, call: ApiRequest) -> None:
        """Remove the association between an endpoint group and a project."""
        async with self._database.write() as db:
            await endpoint_filters.unlink(db, GROUP_LINKS, await self._association_key(db, call))

    async def list_for_project(self, call: ApiRequest) -> JsonObject:
        """List the endpoint groups of a project."""
        call.allow()
        async with self._database.read() as db:
            project = await projects.get(db, call.variables["project_id"])
            group_rows = await endpoint_filters.get_project_groups(db, project["id"])
        return collection(call, "endpoint_groups", group_rows, render, "name")


class ProjectEndpoints(Resource):
    """Operations on the association of a project with single endpoints."""

    def routes(self) -> list[Route]:
        collection_path = f"{BASE_PATH}/projects/{{project_id}}/endpoints"
        item_path = collection_path + "/{endpoint_id}"
        check_rule = "identity:check_endpoint_in_project"
        return [
            Route("GET", collection_path, "identity:list_endpoints_for_project", self.list),
            Route("PUT", item_path, "identity:add_endpoint_to_project", self.add, 204),
            Route("GET", item_path, check_rule, self.check, 204),
            Route("HEAD", item_path, check_rule, self.check, 204),
            Route("DELETE", item_path, "identity:remove_endpoint_from_project", self.remove, 204),
            Route(
                "GET",
                f"{BASE_PATH}/endpoints/{{endpoint_id}}/projects",
                "identity:list_projects_for_endpoint",
                self.projects,
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the endpoints of a project."""
        call.allow()
        async with self._database.read() as db:
            project = await projects.get(db, call.variables["project_id"])
            endpoint_rows = await endpoint_filters.get_project_endpoints(db, project["id"])
        view = partial(endpoint_api.render, self._service)
        return collection(call, "endpoints", endpoint_rows, view)

    async def _association_key(self, db: Connection, call: ApiRequest) -> ProjectEndpointRow:
        call.allow()
        endpoint = await endpoints.get(db, call.variables["endpoint_id"])
        project = await projects.get(db, call.variables["project_id"])
        return {"endpoint_id": endpoint["id"], "project_id": project["id"]}

    async def add(self, call: ApiRequest) -> None:
        """Associate an endpoint with a project."""
        async with self._database.write() as db:
            await endpoint_filters.link(db, ENDPOINT_LINKS, await self._association_key(db, call))

    async def check(self, call: ApiRequest) -> None:
        """Check that an endpoint is associated with a project."""
        async with self._database.read() as db:
            pair = await self._association_key(db, call)
            if not await endpoint_filters.is_linked(db, ENDPOINT_LINKS, pair):
                raise not_found("project association", "/".join(map(str, pair.values())))

    async def remove(self, call: ApiRequest) -> None:
        """Remove the association between an endpoint and a project."""
        async with self._database.write() as db:
            await endpoint_filters.unlink(db, ENDPOINT_LINKS, await self._association_key(db, call))

    async def projects(self, call: ApiRequest) -> JsonObject:
        """List the projects that an endpoint is associated with."""
        call.allow()
        async with self._database.read() as db:
            row = await endpoints.get(db, call.variables["endpoint_id"])
            project_rows = await endpoint_filters.get_projects(
                db, ENDPOINT_LINKS, ENDPOINT_LINKS.c.endpoint_id == row["id"]
            )
        return collection(call, "projects", project_rows, project_api.render_tagged, "name")
