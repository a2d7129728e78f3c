"""Keystone API for `/v3/projects`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from authd.accounts.members import invalidate_permissions
from authd.api import immutable
from authd.api.attributes import TagList, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.assignment import escalation
from authd.assignment.available_scopes import list_available
from authd.resource import domains, projects, tags
from authd.tables.project import ProjectRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.fields import NOT_EMPTY, Identifier, ShortName
from core.api.listing import select_by_query, stored_collection
from core.api.query import TAG_FILTERS
from core.api.route import Route
from core.api.validation import wrapped
from core.auth.identity import Identity
from core.json_types import JsonObject
from core.sql.database import Connection
from core.sql.paging import RowFilter
from core.sql.table import Partial

RESERVED = frozenset(
    {
        "name",
        "description",
        "enabled",
        "options",
        "tags",
        "is_domain",
        "domain_id",
        "parent_id",
        "parents",
    }
)


class _Optional(TypedDict, total=False):
    description: str | None
    domain_id: Identifier | None
    parent_id: Identifier | None
    enabled: bool
    is_domain: bool
    options: immutable.OptionChanges
    tags: TagList


class _NewProject(_Optional):
    name: ShortName


class _ProjectChanges(_Optional, total=False):
    name: ShortName


CREATE_BODY = wrapped("project", _NewProject)
UPDATE_BODY = wrapped("project", _ProjectChanges, NOT_EMPTY)


def render(call: ApiRequest, row: ProjectRow, tag_names: Sequence[str]) -> JsonObject:
    """Render a project for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "name": row["name"],
        "domain_id": row["domain_id"] or None,
        "description": row["description"],
        "enabled": row["enabled"],
        "parent_id": row["parent_id"] or None,
        "is_domain": row["is_domain"],
        "tags": list(tag_names),
        "options": row["options"],
        "links": {"self": call.url("v3", "projects", row["id"])},
    }


def render_tagged(call: ApiRequest, row: tags.TaggedProject) -> JsonObject:
    """Render a project whose tags have been loaded."""
    return render(call, row, row["tags"])


def policy_target(row: ProjectRow) -> JsonObject:
    """Return a project's attributes for policy checks.

    For a domain, `domain_id` is None and not an empty string.
    """
    return {"id": row["id"], "name": row["name"], "domain_id": row["domain_id"] or None}


def default_domain_id(identity: Identity) -> str:
    """Return the domain for a new resource if the request names none.

    Raises:
        Fault: The token is unscoped (400).
    """
    domain_id = identity.domain_id or identity.project_domain_id
    if not domain_id and identity.system:
        domain_id = domains.DEFAULT
    if not domain_id:
        raise bad_request(
            "domain_id is required because the token is not scoped to a domain or project."
        )
    return domain_id


class Projects(Resource):
    """Operations on projects."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/projects", "project", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List projects. A domain-scoped caller sees only those in that domain."""
        query, scope_domain_id = call.query, call.identity.domain_id
        call.allow(domain_id=scope_domain_id or None)
        column_filters: Partial[ProjectRow] = {"is_domain": query.flag("is_domain")}
        if scope_domain_id:
            column_filters["domain_id"] = scope_domain_id
        statement = select_by_query(
            projects.TABLE, query, "name", "parent_id", "domain_id", "enabled", **column_filters
        )
        filters, tagged = query.exact(*TAG_FILTERS), dict[str, tags.TaggedProject]()

        async def read_tags(db: Connection, batch: Sequence[ProjectRow]) -> None:
            tagged.update({row["id"]: row for row in await tags.with_tags(db, batch)})

        row_filter = RowFilter(
            lambda row: tags.matches_filters(tagged[row["id"]]["tags"], filters), read_tags
        )
        return await stored_collection(
            self._database,
            call,
            "projects",
            statement,
            lambda _, row: render_tagged(call, tagged[row["id"]]),
            "name",
            "description",
            row_filter=row_filter,
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a project, or a domain if `is_domain` is set."""
        attributes = call.body_as(_NewProject)
        row = self._new_row(call, attributes)
        call.allow(project=policy_target(row))
        async with self._database.write() as db:
            if row["is_domain"]:
                await domains.create(db, row)
            else:
                await projects.create(db, row)
            await tags.replace(db, row["id"], attributes.get("tags", []))
            tag_names = await tags.get_tags(db, row["id"])
        return {"project": render(call, row, tag_names)}

    def _new_row(self, call: ApiRequest, attributes: _NewProject) -> ProjectRow:
        is_domain = attributes.get("is_domain", False)
        domain_id = attributes.get("domain_id") or ""
        if is_domain:
            if domain_id or attributes.get("parent_id"):
                raise bad_request(
                    "A project that acts as a domain cannot have a domain or a parent."
                )
        elif not domain_id:
            domain_id = default_domain_id(call.identity)
        return {
            "id": self._service.new_id(),
            "domain_id": domain_id,
            "parent_id": attributes.get("parent_id") or domain_id,
            "name": attributes["name"],
            "description": attributes.get("description") or "",
            "enabled": attributes.get("enabled", True),
            "is_domain": is_domain,
            "options": immutable.merge_options({}, attributes.get("options", {})),
            "extra": extra_attributes(attributes, RESERVED),
        }

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a project, optionally with its parents and subtree.

        As in Keystone, the `*_as_list` forms include only projects on which the caller has a role.
        """
        async with self._database.read() as db:
            row = await projects.get(db, call.variables["project_id"])
            call.allow(project=policy_target(row))
            body = render(call, row, await tags.get_tags(db, row["id"]))
            query = call.query
            for field in ("parents", "subtree"):
                as_list, as_ids = query.flag(f"{field}_as_list"), query.flag(f"{field}_as_ids")
                if as_list and as_ids:
                    raise bad_request(f"{field}_as_list and {field}_as_ids are mutually exclusive.")
                if not as_list and not as_ids:
                    continue
                find = projects.parents if field == "parents" else projects.subtree
                relatives = await tags.with_tags(db, await find(db, row))
                if as_list:
                    visible_ids = await _project_ids_with_role(db, call.identity)
                    body[field] = [
                        {"project": render_tagged(call, relative)}
                        for relative in relatives
                        if not relative["is_domain"] and relative["id"] in visible_ids
                    ]
                else:
                    body[field] = nested_ids(row["id"], relatives, field)
        return {"project": body}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a project."""
        attributes = call.body_as(_ProjectChanges)
        async with self._database.write() as db:
            row = await projects.get(db, call.variables["project_id"])
            call.allow(project=policy_target(row))
            if attributes.get("enabled") is False:
                await escalation.check_project(db, call, row)
            immutable.check_update("project", row, attributes)
            check_hierarchy_unchanged(row, attributes)
            changes: Partial[ProjectRow] = {
                "name": attributes.get("name", row["name"]),
                "description": attributes.get("description", row["description"]) or "",
                "enabled": attributes.get("enabled", row["enabled"]),
                "options": immutable.merge_options(row["options"], attributes.get("options", {})),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            if row["is_domain"]:
                await domains.update(db, row, changes, self._service.now_us())
            else:
                await projects.update(db, row, changes, self._service.now_us())
                await invalidate_permissions(db, row["id"], self._service.now_us())
            if "tags" in attributes:
                await tags.replace(db, row["id"], attributes["tags"])
            tag_names = await tags.get_tags(db, row["id"])
        return {"project": render(call, {**row, **changes}, tag_names)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a project."""
        async with self._database.write() as db:
            row = await projects.get(db, call.variables["project_id"])
            call.allow(project=policy_target(row))
            await escalation.check_project(db, call, row)
            immutable.check_delete("project", row)
            if row["is_domain"]:
                await domains.delete(db, row, self._service.now_us())
            else:
                await projects.delete(db, row, self._service.now_us())


def check_hierarchy_unchanged(row: ProjectRow, attributes: _ProjectChanges) -> None:
    """Reject changes to a project's position in the hierarchy.

    Raises:
        Fault: The update changes `domain_id` or `is_domain` (400), or `parent_id` (403).
    """
    if "domain_id" in attributes and (attributes["domain_id"] or "") != row["domain_id"]:
        raise bad_request("Cannot change Domain ID.")
    if "is_domain" in attributes and attributes["is_domain"] != row["is_domain"]:
        raise bad_request("Update of `is_domain` is not allowed.")
    if "parent_id" in attributes and (attributes["parent_id"] or "") != row["parent_id"]:
        raise forbidden("Update of `parent_id` is not allowed.")


async def _project_ids_with_role(db: Connection, identity: Identity) -> set[str]:
    group_ids = identity.federation[2] if identity.federation else ()
    return {row["id"] for row in await list_available(db, identity.user_id, "project", group_ids)}


def nested_ids(project_id: str, relatives: Sequence[ProjectRow], field: str) -> JsonObject | None:
    """Return parent or subtree IDs as nested dictionaries, with None at the leaves."""
    if field == "parents":
        chain: JsonObject | None = None
        for row in reversed(relatives):
            chain = {row["id"]: chain}
        return chain
    children = {
        row["id"]: nested_ids(row["id"], relatives, field)
        for row in relatives
        if row["parent_id"] == project_id
    }
    return children or None
