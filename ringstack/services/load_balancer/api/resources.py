"""The routes of load balancers and of the resources below them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any, cast

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Handler, Route
from core.api.validation import length, wrapped
from core.errors import NotFound
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.key_manager.secret_api import TlsCertificate
from ringstack.services.load_balancer.api import bodies, views
from ringstack.services.load_balancer.api.checks import certificate_references
from ringstack.services.load_balancer.api.editor import CERTIFICATES_MAX, Editor
from ringstack.services.load_balancer.api.faults import invalid, missing
from ringstack.services.load_balancer.api.kinds import (
    BALANCER,
    L7POLICY,
    LISTENER,
    MEMBER,
    MONITOR,
    POOL,
    STATISTICS,
    Kind,
    R,
)
from ringstack.services.load_balancer.api.listing import list_page
from ringstack.services.load_balancer.db.provisioning import begin_failover
from ringstack.services.load_balancer.db.tree import load_tree
from ringstack.services.load_balancer.rules import PREFIX
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import ResourceRow

ROOT = "/v2/lbaas"
BODY_BYTES_MAX = 1024 * 1024
MEMBERS = Annotated[list[bodies.NewMember], length(0, 1000)]
# The types that the body of a new resource may name as its parent.
BODY_PARENTS: dict[Kind[Any], tuple[Kind[Any], ...]] = {
    LISTENER: (BALANCER,),
    POOL: (BALANCER, LISTENER),
    MONITOR: (POOL,),
    L7POLICY: (LISTENER,),
}


class Resources(Component[Service]):
    """The handlers of one resource type. As in Octavia, another project's resource gives 403."""

    def __init__(self, service: Service, kind: Kind[Any]) -> None:
        super().__init__(service)
        self._kind = kind
        parent = f"/{kind.parent.plural}/{{{kind.parent.name}_id}}" if kind.parent else ""
        self._path = f"{ROOT}{parent}/{kind.plural}"

    def routes(self) -> Iterator[Route]:
        """Yield the routes of the resource type."""
        kind, item = self._kind, f"/{{{self._kind.name}_id}}"

        def route(
            method: str,
            path: str,
            operation: str,
            handler: Handler,
            status: int = 200,
            body: object = None,
        ) -> Route:
            rule = f"{PREFIX}:{kind.name}:{operation}"
            return Route(
                method,
                self._path + path,
                rule,
                handler,
                status,
                body,
                body_bytes_max=BODY_BYTES_MAX,
            )

        yield route("GET", "", "get_all", self._list)
        yield route("POST", "", "post", self._create, 201, wrapped(kind.key, kind.create_body))
        yield route("GET", item, "get_one", self._show)
        yield route("PUT", item, "put", self._update, 200, wrapped(kind.key, kind.update_body))
        yield route("DELETE", item, "delete", self._delete, 204)
        if kind is MEMBER:
            yield route("PUT", "", "put", self._replace_members, 202, wrapped("members", MEMBERS))
        if kind in {BALANCER, LISTENER}:
            yield route("GET", f"{item}/stats", "get_stats", self._statistics)
        if kind is BALANCER:
            yield route("GET", f"{item}/status", "get_status", self._statuses)
            yield route("GET", f"{item}/statuses", "get_status", self._statuses)
            yield route("PUT", f"{item}/failover", "put_failover", self._failover, 202)

    async def _list(self, call: ApiRequest) -> JsonObject:
        kind, table = self._kind, self._kind.table
        async with self._database.read() as db:
            if kind.parent:
                parent = await _authorized(db, call, kind.parent)
                scope = table.c[f"{kind.parent.name}_id"] == parent["id"]
            elif (project_id := listed_project(call)) is None:
                scope = sa.true()
            else:
                scope = table.c.project_id == project_id
            url = call.base + self._path.format_map(call.variables)
            return await list_page(db, call, kind, url, scope)

    async def _show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            view = await self._view(db, (await _authorized(db, call, self._kind))["id"])
        return {self._kind.key: views.select_fields(call.query, view)}

    async def _view(self, db: Connection, row_id: str) -> JsonObject:
        page = await rows.filter_by(db, self._kind.table, id=row_id)
        return (await views.render(db, self._kind, page))[0]

    async def _create(self, call: ApiRequest) -> JsonObject:
        kind = self._kind
        values: JsonObject = call.body_as(kind.create_body) | call.variables
        if kind is BALANCER:
            values["project_id"] = (
                values.get("project_id") or values.get("tenant_id") or call.identity.project_id
            )
        certificates = await self._load_certificates(call, values)
        async with self._database.write() as db:
            editor, parent = (
                Editor(db, self._service, call, certificates),
                await self._target(db, call, values),
            )
            if kind is not BALANCER:
                await editor.load(_balancer_id(parent), kind)
            await editor.check_quotas(parent["project_id"], kind, values)
            row = await editor.create(kind, values)
            await editor.finish()
            view = await self._view(db, row["id"])
            return {kind.key: await views.expand(db, kind, view) if kind is BALANCER else view}

    async def _target(self, db: Connection, call: ApiRequest, values: JsonObject) -> ResourceRow:
        """Authorize a request, and return the row that it updates or below which it creates."""
        kind = self._kind
        if f"{kind.name}_id" in call.variables:
            return await _authorized(db, call, kind)
        if kind.parent:
            return await _authorized(db, call, kind.parent)
        if kind is BALANCER:
            call.allow(of={"project_id": values["project_id"]})
            return cast("ResourceRow", values)  # Callers read only its project.
        for parent in BODY_PARENTS[kind]:
            if parent_id := values.get(f"{parent.name}_id"):
                return await _authorized(db, call, parent, parent_id)
        raise invalid("Must provide at least one of: loadbalancer_id, listener_id")

    async def _load_certificates(
        self, call: ApiRequest, values: JsonObject
    ) -> dict[str, TlsCertificate]:
        """Read and parse the request's certificates, which is too slow for a write transaction."""
        listeners = [values, *(values.get("listeners") or ())]
        references = {name for listener in listeners for name in certificate_references(listener)}
        if len(references) > CERTIFICATES_MAX:
            raise invalid(f"A request may name at most {CERTIFICATES_MAX} certificates.")
        certificates = {}
        for reference in sorted(references):
            async with self._database.read() as db:
                project_id = (await self._target(db, call, values))["project_id"]
                try:
                    certificates[reference] = await self._service.secrets.load_certificate(
                        db, project_id, reference, call.identity.user_id
                    )
                except NotFound:
                    raise bad_request(f"Could not retrieve certificate: {[reference]}") from None
        return certificates

    async def _edit(
        self,
        db: Connection,
        call: ApiRequest,
        kind: Kind[R],
        certificates: dict[str, TlsCertificate] | None = None,
    ) -> tuple[Editor, R]:
        """Return an editor for the tree of the resource in the request's path, and its row."""
        row = await _authorized(db, call, kind)
        editor = Editor(db, self._service, call, certificates or {})
        await editor.load(_balancer_id(row), kind)
        return editor, editor.get(kind, row["id"])

    async def _update(self, call: ApiRequest) -> JsonObject:
        kind = self._kind
        values: JsonObject = call.body_as(kind.update_body)
        certificates = await self._load_certificates(call, values)
        async with self._database.write() as db:
            editor, row = await self._edit(db, call, kind, certificates)
            await editor.update(kind, row, values)
            await editor.finish()
            return {kind.key: await self._view(db, row["id"])}

    async def _delete(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            editor, row = await self._edit(db, call, self._kind)
            has_children = any(editor.select(LISTENER)) or any(editor.select(POOL))
            if self._kind is BALANCER and has_children and not call.query.flag("cascade"):
                raise invalid(f"Cannot delete Load Balancer {row['id']} with children")
            await editor.delete(self._kind, row)
            await editor.finish()

    async def _replace_members(self, call: ApiRequest) -> None:
        members = [dict(member) for member in call.body_as(MEMBERS)]
        async with self._database.write() as db:
            editor, pool = await self._edit(db, call, POOL)
            await editor.replace_members(
                pool["id"], members, keep_others=call.query.flag("additive_only")
            )
            await editor.finish()

    async def _failover(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            _, row = await self._edit(db, call, BALANCER)
            await begin_failover(db, self._service, row)

    async def _statistics(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            listeners = [row := await _authorized(db, call, self._kind)]
            if self._kind is BALANCER:
                listeners = await rows.filter_by(db, LISTENER.table, loadbalancer_id=row["id"])
        return {"stats": {name: sum(row[name] for row in listeners) for name in STATISTICS}}

    async def _statuses(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await _authorized(db, call, BALANCER)
            return {"statuses": views.status_tree(await load_tree(db, row))}


def listed_project(call: ApiRequest) -> str | None:
    """Authorize a list, and return its project, or None for all projects."""
    requested = call.query.get("project_id") or call.query.get("tenant_id")
    if call.is_allowed(f"{call.rule}-global"):
        call.allow(f"{call.rule}-global")
        return requested
    call.allow(of={"project_id": requested or call.identity.project_id})
    return requested or call.identity.project_id


async def _authorized(db: Connection, call: ApiRequest, kind: Kind[R], row_id: str = "") -> R:
    """Return a row, by default the one in the path, after enforcing the route's policy rule."""
    call.not_found_is_public = True
    row_id = row_id or call.variables[f"{kind.name}_id"]
    row = await rows.by_id(db, kind.table, row_id)
    parent_column = f"{kind.parent.name}_id" if kind.parent else None
    if row is None or (parent_column and row.get(parent_column) != call.variables[parent_column]):
        raise missing(kind.label, row_id)
    call.allow(of={"project_id": row["project_id"]})
    return row


def _balancer_id(row: ResourceRow) -> str:
    return str(row.get("loadbalancer_id", row["id"]))
