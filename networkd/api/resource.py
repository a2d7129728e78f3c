"""Base class for the list, show, create, bulk create, update and delete operations.

Each subclass defines how its rows are rendered, which callers may see them, and the conditions for
creating, updating and deleting them. Policy is checked for the operation, for each attribute in the
request body, and for each attribute in the response.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Any, ClassVar, Generic, TypeVar

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.paging import ColumnMap, by_name
from core.api.route import Handler, Route
from core.api.visibility import is_admin, visible_rows
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Page, PageRequest, RowFilter, SortKey, fetch_page
from core.sql.table import Partial, Table
from core.timestamps import format_seconds
from networkd.api.attributes import Attributes, NamedValues, V, Values
from networkd.api.listing import (
    View,
    list_response,
    matches_filters,
    page,
    parse_list_query,
    parse_query_boolean,
    select_fields,
)
from networkd.db import quotas
from networkd.db.standard import standard_row
from networkd.fault import NetworkFault, bad_request, malformed, resource_not_found
from networkd.hostsync.invalidation import changing, notify_hosts
from networkd.service import Service
from networkd.tables.metadata import StandardRow

Conditions = Sequence[sa.ColumnElement[bool]]

NOT_SENT_TO_HOSTS = frozenset({"name", "description"})  # Attributes that are never sent to hosts.
BULK_MAX = 500
S = TypeVar("S", bound=StandardRow)
IF_MATCH = re.compile(r"revision_number=(\d{1,18})")
PROJECT = re.compile(r"[A-Za-z0-9_-]{0,64}")


def standard_view(row: StandardRow) -> View:
    """Return the attributes that all resources have."""
    return {
        "id": row["id"],
        "project_id": row["project_id"],
        "tenant_id": row["project_id"],
        "description": row["description"],
        "created_at": format_seconds(row["created_us"]),
        "updated_at": format_seconds(row["updated_us"]),
        "revision_number": row["revision_number"],
    }


async def touch(db: Connection, service: Service, table: Table[S], *names: str) -> None:
    """Increment the revision number of rows after a change to them or their children."""
    await rows.update_where(
        db,
        table,
        {"revision_number": table.c.revision_number + 1, "updated_us": service.now_us()},
        table.c.id.in_(names),
    )


def target_of(view: View) -> JsonObject:
    """Return the attributes that policy rules check, given a resource's API representation."""
    shared = view.get("shared", view.get("_shared"))
    return {**view, "shared": shared, **view.get("_target", {})}


class Resource(Generic[S, V]):
    """Base request handlers for a resource type with rows of type `S` and values of type `V`."""

    singular: ClassVar[str]
    plural: ClassVar[str]
    path: ClassVar[str]
    display_name: ClassVar[str]  # Human-readable name, for error messages.
    table: Table[S]
    attributes: Attributes[V]
    # Attributes with their own column, which are filtered and sorted in SQL.
    sql_columns: ClassVar[ColumnMap] = {}
    quota: ClassVar[str] = ""
    rule: ClassVar[str] = ""  # Name in policy rules, if it differs from `singular`.
    updatable: ClassVar[bool] = True

    def __init__(self, service: Service) -> None:
        self.service = service
        self.rule_suffix = self.rule or self.singular
        names = service.policy.names
        self._hidden = [
            (name, f"get_{self.rule_suffix}:{name}")
            for name in self.attributes.names
            if name != "tags" and f"get_{self.rule_suffix}:{name}" in names
        ]

    def routes(self) -> list[Route]:
        """Return the standard routes of the resource type, and those of its actions."""
        item_path, rule_name, collection_path = f"{self.path}/{{id}}", self.rule_suffix, self.path
        standard = [
            Route("GET", collection_path, f"get_{rule_name}", self.list),
            Route("POST", collection_path, f"create_{rule_name}", self.post, 201, JsonObject),
            Route("GET", item_path, f"get_{rule_name}", self.show),
            Route("DELETE", item_path, f"delete_{rule_name}", self.remove, 204),
        ]
        if self.updatable:
            standard.append(
                Route("PUT", item_path, f"update_{rule_name}", self.put, 200, JsonObject)
            )
        return standard + [
            Route("PUT", f"{item_path}/{name}", name, handler, 200, JsonObject)
            for name, handler in self.actions().items()
        ]

    # Hooks for subclasses.

    def actions(self) -> Mapping[str, Handler]:
        """Return the handlers of `PUT {path}/{id}/NAME` by name, which is also the policy rule."""
        return {}

    def sharing_conditions(self, context: RequestContext) -> Conditions:
        """Return SQL conditions, to be ORed, for other projects' rows that the caller may see.

        Policy makes the final decision.
        """
        del context
        return []

    def scope_conditions(self, context: RequestContext) -> Conditions:
        """Return SQL conditions that restrict every query for this request."""
        del context
        return []

    async def render_views(self, db: Connection, resource_rows: list[S]) -> list[View]:
        """Render rows as an administrator sees them.

        Keys that start with `_` are only for policy.
        """
        raise NotImplementedError

    async def policy_attributes(
        self, db: Connection, context: RequestContext, values: V
    ) -> JsonObject:
        """Return the policy attributes of a new resource that are not in the request body."""
        del db, context, values
        return {}

    async def create(self, db: Connection, context: RequestContext, values: V) -> str:
        """Create a resource from complete, normalised values and return its ID."""
        raise NotImplementedError

    async def create_all(
        self, db: Connection, context: RequestContext, items: Sequence[V]
    ) -> Sequence[str]:
        """Create several resources in sequence. Subclasses may override this to batch."""
        return [await self.create(db, context, item) for item in items]

    async def update(self, db: Connection, context: RequestContext, row: S, changes: Any) -> None:
        """Apply validated changes to a row. Overrides declare `changes` as `Partial[V]`."""
        del context
        await rows.update(db, self.table, row["id"], changes)

    async def delete(self, db: Connection, context: RequestContext, row: S) -> None:
        """Delete a row."""
        del context
        await rows.delete(db, self.table, self.table.c.id == row["id"])

    async def prepare(self, call: ApiRequest) -> None:
        """Run any setup needed before a list, show or create request."""

    # Policy.

    def authorize(self, context: RequestContext, rule: str, target: Mapping[str, Any]) -> None:
        """Enforce a policy rule, raising a 403 fault if it denies the request."""
        if not context.is_allowed(rule, of=target):
            raise NetworkFault(403, "PolicyNotAuthorized", f"rule:{rule} is disallowed by policy")
        context.allowed = True

    def authorize_update(
        self, context: RequestContext, current: Mapping[str, Any], changes: Mapping[str, Any]
    ) -> None:
        """Raise a 403 fault unless policy allows the caller to apply `changes` to a resource.

        `current` holds the resource's attributes before the update, as `target_of` returns them.
        """
        target = {**current, **{name: value for name, value in changes.items() if name != "shared"}}
        owned = {**target, "project_id": current["project_id"]}
        self.authorize(context, f"update_{self.rule_suffix}", owned)
        self._authorize_attributes(context, "update", changes, target)

    def _authorize_attributes(
        self,
        context: RequestContext,
        verb: str,
        values: Mapping[str, Any],
        target: Mapping[str, Any],
    ) -> None:
        names, defaults = self.service.policy.names, self.attributes.defaults
        for name, value in values.items():
            rule = f"{verb}_{self.rule_suffix}:{name}"
            if rule not in names:
                continue
            if verb == "create" and name in defaults and value == defaults[name]:
                continue
            self.authorize(context, rule, target)
            items = value if isinstance(value, list) else [value]
            parts = {part for item in items if isinstance(item, dict) for part in item}
            for part in sorted(parts):
                if f"{rule}:{part}" in names:
                    self.authorize(context, f"{rule}:{part}", target)

    def _visible(
        self, context: RequestContext, view: View, decisions: dict[Any, bool]
    ) -> View | None:
        """Return the part of a view that the caller may see, or None.

        `decisions` caches policy results within one request.
        """
        target = target_of(view)

        def is_allowed(rule: str) -> bool:
            cache_key = (
                rule,
                target.get("project_id"),
                target["shared"],
                target.get("router:external"),
                repr(view.get("_target")),
            )
            if cache_key not in decisions:
                decisions[cache_key] = context.is_allowed(rule, of=target)
            return decisions[cache_key]

        if not is_allowed(f"get_{self.rule_suffix}"):
            return None
        hidden = [name for name, rule in self._hidden if not is_allowed(rule)]
        return {name: value for name, value in view.items() if name not in hidden}

    # Rows.

    def new_row(self, values: Values) -> StandardRow:
        """Return the standard columns of a new resource that has no name."""
        row = standard_row(self.service, values["project_id"])
        return {**row, "description": values["description"]}

    def new_named_row(self, values: NamedValues) -> StandardRow:
        """Return the standard columns of a new resource that has a name and tags."""
        return {**self.new_row(values), "name": values["name"], "tags": values["tags"]}

    def changed_columns(self, changes: Mapping[str, object]) -> Any:
        """Return the changes whose names are also column names, as a `Partial[S]`.

        The caller applies the others. tests/unit/networkd/test_updatable_attributes.py lists them.
        """
        return {name: value for name, value in changes.items() if name in self.table.c}

    async def get_authorized(self, db: Connection, call: ApiRequest) -> S:
        """Return the row in the request path, if it is visible and the route's rule allows it."""
        row, view = await self.get_with_view(db, call, call.variables["id"])
        self.authorize(call, call.route.rule, target_of(view))
        return row

    @asynccontextmanager
    async def changing_row(self, call: ApiRequest) -> AsyncIterator[tuple[Connection, S]]:
        """Yield a write transaction and the result of `get_authorized`, then notify the hosts."""
        async with self.service.database.write() as db:
            row = await self.get_authorized(db, call)
            async with changing(db, self.service, self.singular, row["id"]):
                yield db, row

    async def get_with_view(
        self, db: Connection, context: RequestContext, name: str
    ) -> tuple[S, View]:
        """Return a row that the caller may see and its unredacted view, or raise a 404 fault."""
        context.not_found_is_public = True
        statement = sa.select(self.table).where(
            self.table.c.id == name, *self.scope_conditions(context)
        )
        row = await rows.fetch_one(db, statement)
        if row is not None:
            view = (await self.render_views(db, [row]))[0]
            if self._visible(context, view, {}) is not None:
                return row, view
        raise resource_not_found(self.display_name, name)

    async def render_one(self, db: Connection, context: RequestContext, name: str) -> View:
        """Return the caller's view of a row, for the response to a change."""
        return (await self.render_many(db, context, [name]))[0]

    async def render_many(
        self, db: Connection, context: RequestContext, names: Sequence[str]
    ) -> Sequence[View]:
        """Return the caller's views of rows, in the order of `names`."""
        rows_by_id = {row["id"]: row for row in await rows.filter_in(db, self.table, "id", names)}
        views = await self.render_views(db, [rows_by_id[name] for name in names])
        decisions: dict[Any, bool] = {}
        return [select_fields(self._visible(context, view, decisions) or view) for view in views]

    # Operations.

    async def list(self, call: ApiRequest) -> JsonObject:
        """Return one page of the resources that the caller may see."""
        call.allowed = True
        query = parse_list_query(call.query, self.filterable_attributes())
        await self.prepare(call)
        table, shared = self.table, self.sharing_conditions(call)
        visible = visible_rows(
            call.identity.project_id, table.c.project_id, *shared, all_projects=is_admin(call)
        )
        statement = sa.select(table).where(visible, *self.scope_conditions(call))
        columns = by_name(
            table.c.id, table.c.project_id, tenant_id=table.c.project_id, **self.sql_columns
        )
        for name, values in query.filters.items():
            if name in columns:
                is_flag = isinstance(columns[name].type, sa.Boolean)
                parsed = [parse_query_boolean(text, name) if is_flag else text for text in values]
                statement = statement.where(columns[name].in_(parsed))
        columns |= by_name(created_at=table.c.created_us, updated_at=table.c.updated_us)
        # The order of a hidden attribute's column would reveal its values.
        sorts_in_sql = query.sorts.keys() <= columns.keys() - dict(self._hidden).keys()
        order = [SortKey(columns[name], down) for name, down in query.sorts.items() if sorts_in_sql]
        request = (query.page if sorts_in_sql else PageRequest())._replace(
            order=[*order, SortKey(table.c.id)]
        )
        decisions: dict[Any, bool] = {}
        rendered: dict[str, View] = {}
        accepted: dict[str, View] = {}

        async def render(db: Connection, batch: Sequence[S]) -> None:
            rendered.clear()
            rendered.update({view["id"]: view for view in await self.render_views(db, [*batch])})

        def accepts(row: S) -> bool:
            view = self._visible(call, rendered[row["id"]], decisions)
            if view is None or not matches_filters(view, query):
                return False
            accepted[row["id"]] = view
            return True

        row_page = await fetch_page(
            self.service.database, statement, request, RowFilter(accepts, render)
        )
        views = [accepted[row["id"]] for row in row_page.rows]
        result = Page(views, row_page.is_full) if sorts_in_sql else page(views, query)
        return list_response(call, self.plural, query, result)

    def filterable_attributes(self) -> set[str]:
        """Return the attribute names that lists can filter and sort by."""
        return set(self.attributes.names)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return one resource."""
        await self.prepare(call)
        async with self.service.database.read() as db:
            _, view = await self.get_with_view(db, call, call.variables["id"])
        call.allowed = True
        fields = frozenset(call.query.values("fields"))
        return {self.singular: select_fields(self._visible(call, view, {}) or view, fields)}

    async def post(self, call: ApiRequest) -> JsonObject:
        """Create one resource, or several in one transaction."""
        call.not_found_is_public = True
        await self.prepare(call)
        is_bulk = set(call.body) == {self.plural}
        items = call.body[self.plural] if is_bulk else [self._unwrap_body(call)]
        if not isinstance(items, list) or not items:
            raise malformed("Resources required")
        if len(items) > BULK_MAX:
            raise bad_request(f"At most {BULK_MAX} resources can be created in one request.")
        requests = [self._parse_create_body(call, item) for item in items]
        async with self.service.database.write() as db:
            names = await self.create_checked(db, call, requests)
            await notify_hosts(db, self.service, self.singular, *names)
            created = await self.render_many(db, call, names)
        return {self.plural: created} if is_bulk else {self.singular: created[0]}

    def _unwrap_body(self, call: ApiRequest) -> Any:
        if set(call.body) != {self.singular}:
            raise malformed(f"Unable to find '{self.singular}' in request body")
        return call.body[self.singular]

    def _parse_create_body(self, call: ApiRequest, item: Any) -> tuple[V, Sequence[str]]:
        """Return a new resource's normalised values and the attribute names in its body.

        An invalid body raises a 400 fault.
        """
        if not isinstance(item, dict):
            raise malformed(f"Invalid input for {self.singular}: it is not an object.")
        if set(item) == {self.singular} and isinstance(item[self.singular], dict):
            item = item[self.singular]  # Legacy format of bulk requests.
        body = dict(item)
        project_id = pop_owner_project(call, body)
        return self.attributes.decode_new(body, project_id), list(body)

    async def create_checked(
        self, db: Connection, context: RequestContext, requests: Sequence[tuple[V, Sequence[str]]]
    ) -> Sequence[str]:
        """Check policy and quota, create resources and return their IDs.

        Each request holds normalised values and the attribute names that the client set, which
        policy must allow. Identical policy checks run only once, because other writers wait for
        this transaction.

        Raises:
            Fault: 403 if policy denies a request, 404 for a missing reference, or 409 for a
                conflict or exceeded quota.
        """
        permitted: set[str] = set()
        counts: Counter[str] = Counter()
        for values, names in requests:
            project_id = values["project_id"]
            counts[project_id] += 1
            extra_attributes = await self.policy_attributes(db, context, values)
            target = {**values, "tenant_id": project_id, **extra_attributes}
            cache_key = repr((names, target))
            if cache_key not in permitted:
                permitted.add(cache_key)
                self.authorize(context, f"create_{self.rule_suffix}", target)
                explicit = {name: values.get(name) for name in names}
                self._authorize_attributes(context, "create", explicit, target)
        if self.quota:
            for project_id, count in counts.items():
                await quotas.check(db, project_id, self.quota, count)
        return await self.create_all(db, context, [values for values, _ in requests])

    async def put(self, call: ApiRequest) -> JsonObject:
        """Update one resource."""
        item = self._unwrap_body(call)
        if not isinstance(item, dict):
            raise malformed(f"Invalid input for {self.singular}: it is not an object.")
        changes = self.attributes.decode_changes(item)
        async with self.service.database.write() as db:
            row, view = await self.get_with_view(db, call, call.variables["id"])
            call.not_found_is_public = False
            self.authorize_update(call, target_of(view), changes)
            check_revision(call, row)
            async with self._changing(db, row["id"], changes):
                await self.update(db, call, row, changes)
            await touch(db, self.service, self.table, row["id"])
            return {self.singular: await self.render_one(db, call, row["id"])}

    def _changing(
        self, db: Connection, name: str, changes: Partial[V]
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that wraps an update and notifies the affected hosts.

        No host is notified if all changed attributes are in `NOT_SENT_TO_HOSTS`. An update with no
        attributes does notify hosts, because it may still have an effect.
        """
        if changes and changes.keys() <= NOT_SENT_TO_HOSTS:
            return nullcontext()
        return changing(db, self.service, self.singular, name)

    async def remove(self, call: ApiRequest) -> None:
        """Delete one resource."""
        async with self.changing_row(call) as (db, row):
            check_revision(call, row)
            await self.delete(db, call, row)


def pop_owner_project(context: RequestContext, body: JsonObject) -> str:
    """Remove `project_id` and `tenant_id` from a body and return the owning project.

    Raises:
        Fault: 400 if the two differ, or if they name another project and the caller is not
            privileged.
    """
    both = [body.pop(name, None) for name in ("project_id", "tenant_id")]
    specified = [value for value in both if value is not None]
    caller_project = context.identity.project_id
    if not specified:
        if not caller_project:
            raise malformed("The token is not project-scoped: project_id must be specified.")
        return caller_project
    if len(specified) > 1 and specified[0] != specified[1]:
        raise bad_request("'project_id' and 'tenant_id' do not match.", "HTTPBadRequest")
    project_id = specified[0]
    if not isinstance(project_id, str) or not PROJECT.fullmatch(project_id):
        raise malformed("Invalid input for project_id: not a valid project ID.")
    if project_id != caller_project and not (
        context.is_allowed("context_is_admin") or context.is_allowed("service_api")
    ):
        raise malformed(
            "Specifying 'project_id' or 'tenant_id' other than the authenticated project in "
            "request requires admin privileges"
        )
    return project_id


def check_revision(call: ApiRequest, row: StandardRow) -> None:
    """Enforce `If-Match: revision_number=N`, raising a 412 fault on a mismatch."""
    condition = call.request.header("if-match")
    if condition is None:
        return
    match = IF_MATCH.fullmatch(condition.strip().strip('"'))
    if match is None:
        raise bad_request("The If-Match header must be revision_number=NUMBER.")
    if int(match[1]) != row["revision_number"]:
        raise NetworkFault(
            412,
            "RevisionNumberConstraintFailed",
            f"Constrained to {match[1]}, but current revision is {row['revision_number']}",
        )
