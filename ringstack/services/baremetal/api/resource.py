"""The list, show, create, JSON Patch and delete operations that Ironic's resources share.

A subclass declares its fields as a table. A *document* is a resource's fields by their API names.
"""

# ruff: noqa: ARG002 - Hooks and handlers share their signatures.
from __future__ import annotations

import copy
import re
import uuid
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, NotRequired, TypedDict

import msgspec
import sqlalchemy as sa

from core.api.body import decode_json
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import UUID, Uuid, parse_boolean
from core.api.paging import Dialect, page_url
from core.api.route import Route
from core.api.validation import check, closed, length, matches, validate
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import fetch_page
from core.sql.rows import Condition
from core.sql.table import Table
from core.timestamps import format_with_offset
from ringstack.services.baremetal import tables
from ringstack.services.baremetal.api.protocol import links, minor, require_version
from ringstack.services.baremetal.service import Service

Row = Mapping[str, Any]
REQUIRED: Any = object()  # The default of a field that has none.
OBJECT_BYTES_MAX = 64 * 1024
LIST_PARAMETERS = ("limit", "marker", "sort_key", "sort_dir", "fields", "detail")
DIALECT = Dialect(
    has_sort=False,
    default_sort_keys=("id",),
    default_direction="asc",
    unknown_marker=lambda marker: Fault(404, f"The marker {marker} could not be found."),
    invalid_sort_key="The sort_key value {key} is an invalid field for sorting",
)
LOGICAL_NAME = re.compile(r"[A-Za-z0-9._~-]{1,255}")


def _check_size(value: object) -> None:
    encoded = msgspec.json.encode(value)
    if len(encoded) > OBJECT_BYTES_MAX:
        raise ValueError(f"is larger than {OBJECT_BYTES_MAX} bytes")
    decode_json(encoded)  # Successive patches could otherwise nest a value without limit.


def _check_name(name: str) -> None:
    if not LOGICAL_NAME.fullmatch(name) or UUID.fullmatch(name) or name.endswith(".json"):
        raise ValueError("is not a valid logical name")
    if name in {".", "..", "detail", "maintenance", "management", "states", "vendor_passthru"}:
        raise ValueError("is a reserved word")


Object = Annotated[dict[str, Any], check(_check_size)]
LogicalName = Annotated[str, check(_check_name)]
Reason = Annotated[str, length(0, 4096)]


@closed
class PatchOperation(TypedDict):
    """One operation of a JSON Patch (RFC 6902)."""

    op: Literal["add", "replace", "remove"]
    path: Annotated[str, length(2, 1024), matches(r"(/[^/]+)+")]
    value: NotRequired[Any]


class Field(NamedTuple):
    """A field of a resource.

    Attributes:
        type: The type of a valid value other than null, or None if the field is read-only.
        since: The minor number of the first microversion that has the field.
        default: The value after a removal or a null, or REQUIRED.
        only: The only operation that may write the field, if there is just one.
        is_supported: False if any value other than the default is rejected with 501.
    """

    type: Any = None
    since: int = 1
    default: Any = None
    only: Literal["", "create", "patch"] = ""
    is_supported: bool = True


COMMON_FIELDS = {
    "uuid": Field(Uuid, only="create"),
    "extra": Field(Object, default={}),
    **dict.fromkeys(("created_at", "updated_at", "links"), Field()),
}


def canonical_uuid(text: str, name: str = "uuid") -> str:
    """Return a UUID in lower case with dashes, or raise Fault 400."""
    if not UUID.fullmatch(text):
        raise bad_request(f"Expected UUID for {name}: {text[:80]}")
    return str(uuid.UUID(text))


def query_flag(call: ApiRequest, name: str) -> bool:
    """Return a boolean query parameter, which defaults to False; or raise Fault 400."""
    value = parse_boolean(call.query.get(name) or "false")
    if value is None:
        raise bad_request(f"Invalid {name}: the value must be true or false.")
    return value


def unsupported(feature: str) -> Fault:
    """Return the 501 fault for a feature of Ironic that this service lacks."""
    return Fault(501, f"{feature} is not supported.")


def node_facts(node: Row | None) -> JsonObject:
    """Return the policy target for a node, or for a resource that belongs to the node."""
    return {"node": {"owner": node["owner"], "lessee": node["lessee"]}} if node else {}


def project_nodes(call: ApiRequest) -> Condition:
    """Return the condition for the nodes that the caller's project owns or leases."""
    project_id = call.identity.project_id
    is_holder = (tables.node.c.owner == project_id) | (tables.node.c.lessee == project_id)
    return is_holder if project_id else sa.false()


async def lookup(db: Connection, call: ApiRequest, table: Table[Any], ident: str) -> Any:
    """Return the row with this UUID or logical name, or None; or raise Fault 400."""
    has_names = "name" in table.c and (table is not tables.port or minor(call) >= 88)
    if UUID.fullmatch(ident) or not has_names:
        return await rows.by_id(db, table, canonical_uuid(ident))
    if minor(call) < 5:
        return None
    if not LOGICAL_NAME.fullmatch(ident):
        raise bad_request(f"Expected a logical name or UUID but received {ident[:80]}.")
    return await rows.first_by(db, table, name=ident)


async def visible_node(
    db: Connection, call: ApiRequest, ident: str, status: int = 404
) -> tables.NodeRow:
    """Return a node that the caller may see, or raise a Fault with `status`."""
    call.not_found_is_public = True
    node: tables.NodeRow | None = await lookup(db, call, tables.node, ident)
    if node is None or not call.is_allowed("baremetal:node:get", node_facts(node)):
        raise Fault(status, f"Node {ident} could not be found.")
    return node


async def authorized_node(db: Connection, call: ApiRequest) -> tables.NodeRow:
    """Return the node in the request's path, after enforcing the route's policy rule for it."""
    node = await visible_node(db, call, call.variables["node"])
    call.allow(of=node_facts(node))
    return node


class Resource(Component[Service]):
    """The handlers of one collection.

    Attributes:
        noun: The resource's name in error messages.
        path: The collection's path below `/v1`. Its last segment is the key of a list response.
        kind: The middle part of the policy rules' names.
        summary: The fields of a list without details.
        filters: The query parameters of a list, with their first minor version.
        unique: Groups of fields that must be unique, with the message for a duplicate.
    """

    noun: ClassVar[str]
    path: ClassVar[str]
    kind: ClassVar[str]
    table: ClassVar[Table[Any]]
    fields: ClassVar[Mapping[str, Field]]
    summary: ClassVar[Sequence[str]]
    filters: ClassVar[Mapping[str, int]] = {}
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {}
    since: ClassVar[int] = 1
    list_rule: ClassVar[str] = "list"

    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self.columns: dict[str, sa.Column[Any]] = {}
        for name in self.fields:
            renamed = re.sub("_at$", "_us", re.sub("uuid$", "id", name))
            for candidate in (name, renamed):
                if candidate in self.table.c:
                    self.columns[name] = self.table.c[candidate]

    def routes(self) -> list[Route]:
        """Return the routes of the collection and of its items."""
        collection, rule = f"/v1/{self.path}", f"baremetal:{self.kind}"
        item, since = f"{collection}/{{ident}}", (1, self.since)
        return [
            *self.list_routes(collection),
            Route("POST", collection, f"{rule}:create", self.create, 201, dict[str, Any], since),
            Route("GET", item, f"{rule}:get", self.show, since=since),
            Route("PATCH", item, f"{rule}:update", self.patch, since=since),
            Route("DELETE", item, f"{rule}:delete", self.delete, 204, since=since),
        ]

    def list_routes(self, path: str) -> list[Route]:
        """Return the routes that list the collection at `path`, without and with details."""
        rule, paths = f"baremetal:{self.kind}:{self.list_rule}", (path, f"{path}/detail")
        return [Route("GET", each, rule, self.index, since=(1, self.since)) for each in paths]

    async def facts(self, db: Connection, row: Row) -> JsonObject:
        """Return the policy target for a row."""
        return {}

    async def conditions(self, db: Connection, call: ApiRequest) -> list[Condition]:
        """Return the conditions for the visibility and the filters of a list."""
        return []

    async def present(self, db: Connection, call: ApiRequest, page: list[JsonObject]) -> None:
        """Add computed fields to the documents of a response, and hide restricted values."""

    def authorize_patch(self, call: ApiRequest, facts: JsonObject, names: set[str]) -> None:
        """Enforce the policy rules for a patch of the fields in `names`."""
        call.allow(of=facts)

    async def prepare(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        """Check and complete a new or patched document, and return further column values.

        `row` is None for a new resource, and this method then enforces the policy rule.
        """
        call.allow()
        return {}

    async def store(self, db: Connection, row: Row | None, values: JsonObject) -> Row:
        """Insert a row or update `row`, and return the result."""
        now_us = self._service.now_us()
        if row is None:
            stored = dict.fromkeys(self.table.c.keys()) | values | {"created_us": now_us}
            await rows.insert(db, self.table, stored)
            return stored
        await rows.update(db, self.table, row["id"], values | {"updated_us": now_us})
        return {**row, **values, "updated_us": now_us}

    async def remove(self, db: Connection, row: Row) -> None:
        """Delete a row, or raise an error if it is in use."""
        await rows.delete(db, self.table, self.table.c.id == row["id"])

    def document(self, row: Row) -> JsonObject:
        """Return all fields of a row."""
        document = {name: field.default for name, field in self.fields.items()}
        for name, column in self.columns.items():
            value = row[column.name]
            document[name] = format_with_offset(value) if name.endswith("_at") else value
        return document

    async def find(self, db: Connection, call: ApiRequest) -> tuple[Row, JsonObject]:
        """Return the row in the request's path and its policy target, or raise Fault 404."""
        ident, call.not_found_is_public = call.variables["ident"], True
        row = await lookup(db, call, self.table, ident)
        facts = {} if row is None else await self.facts(db, row)
        if row is None or not call.is_allowed(f"baremetal:{self.kind}:get", facts):
            raise Fault(404, f"{self.noun} {ident} could not be found.")
        return row, facts

    async def views(
        self, db: Connection, call: ApiRequest, page: Sequence[Row], *, detail: bool = True
    ) -> list[JsonObject]:
        """Return the rows with the fields that the query and the microversion select."""
        names = list(self.fields if detail else self.summary)
        if (selection := call.query.get("fields")) is not None and call.route.method == "GET":
            require_version(call, 8, "The fields parameter")
            names = selection.split(",")
            if invalid := [name[:80] for name in names if name not in self.fields]:
                raise bad_request(f'Field(s) "{", ".join(invalid)}" are not valid')
            self._require_versions(call, names)
        names = [name for name in names if self.fields[name].since <= minor(call)]
        documents = [
            self.document(row) | {"links": links(call, self.path, row["id"])} for row in page
        ]
        await self.present(db, call, documents)
        return [{name: document[name] for name in (*names, "links")} for document in documents]

    def _require_versions(self, call: ApiRequest, names: Sequence[str]) -> None:
        for name in names:
            require_version(call, self.fields[name].since, f"The field {name}")

    async def index(self, call: ApiRequest) -> JsonObject:
        call.allow()
        query = call.query
        query.reject_unknown(*LIST_PARAMETERS, *self.filters)
        for name, first in {"detail": 43, **self.filters}.items():
            if name in query:
                require_version(call, first, f"The parameter {name}")
        detail = call.route.path.endswith("/detail") or query_flag(call, "detail")
        if detail and "fields" in query:
            raise bad_request("Can't specify ?detail=True and fields in the same request.")
        sortable = {"id": self.table.c.created_us} | {
            name: column
            for name, column in self.columns.items()
            if not isinstance(column.type, sa.JSON)
        }
        request = DIALECT.sorted_page(query, sortable, self.table.c.id)
        self._require_versions(
            call, [key for key in query.values("sort_key") if key in self.fields]
        )
        if not request.limit:
            raise bad_request("Limit must be positive")
        async with self._database.read() as db:
            statement = sa.select(self.table).where(*await self.conditions(db, call))
            page = await fetch_page(db, statement, request)
            views = await self.views(db, call, page.rows, detail=detail)
        body: JsonObject = {self.path.rpartition("/")[2]: views}
        if page.is_full:
            url = call.base + call.route.path.format_map(call.variables)
            body["next"] = page_url(url, query, page.rows[-1]["id"], limit=str(request.limit))
        return body

    async def show(self, call: ApiRequest) -> JsonObject:
        call.query.reject_unknown("fields")
        async with self._database.read() as db:
            row, facts = await self.find(db, call)
            call.allow(of=facts)
            return (await self.views(db, call, [row]))[0]

    async def create(self, call: ApiRequest) -> ApiResponse:
        for name in call.body:
            field = self.fields.get(name, Field())
            if field.type is None or field.only == "patch":
                raise bad_request(f"Additional properties are not allowed ('{name[:80]}')")
        self._require_versions(call, list(call.body))
        document = {name: field.default for name, field in self.fields.items()}
        names = [name for name, field in self.fields.items() if field.type is not None]
        document |= {name: self._valid(name, call.body.get(name)) for name in names}
        document["uuid"] = document["uuid"] or self._service.new_id()
        async with self._database.write() as db:
            view = await self._save(db, call, None, document)
        return ApiResponse(view, headers=(("Location", view["links"][0]["href"]),))

    async def patch(self, call: ApiRequest) -> JsonObject:
        operations = self._operations(call)
        names = {operation["path"].split("/")[1] for operation in operations}
        async with self._database.write() as db:
            row, facts = await self.find(db, call)
            self.authorize_patch(call, facts, names)
            document = _apply(copy.deepcopy(self.document(row)), operations)
            document |= {name: self._valid(name, document.get(name)) for name in sorted(names)}
            return await self._save(db, call, row, document)

    async def delete(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row, facts = await self.find(db, call)
            call.allow(of=facts)
            await self.remove(db, row)

    def _operations(self, call: ApiRequest) -> list[PatchOperation]:
        try:
            operations = validate(decode_json(call.raw), list[PatchOperation], "patch")
        except ValueError:
            raise bad_request("Expecting to find valid JSON in the request body.") from None
        for operation in operations:
            name = operation["path"].split("/")[1]
            field = self.fields.get(name, Field())
            if field.type is None or field.only == "create":
                raise bad_request(f"Cannot patch /{name[:80]}: it is unknown or read-only.")
            if operation["op"] != "remove" and "value" not in operation:
                raise bad_request("'add' and 'replace' operations need a value")
            self._require_versions(call, [name])
        return operations

    def _valid(self, name: str, value: object) -> Any:
        field = self.fields[name]
        if value is None:
            if field.default is REQUIRED:
                raise bad_request(f"'{name}' is a required property")
            return copy.copy(field.default)
        valid = validate(value, field.type, name)
        return canonical_uuid(valid) if field.type is Uuid else valid

    async def _save(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        derived = await self.prepare(db, call, row, document)
        values: JsonObject = {}
        for name, field in self.fields.items():
            if not field.is_supported and document[name] != field.default:
                raise unsupported(f"The field {name}")
            if field.type is not None and name in self.columns:
                values[str(self.columns[name].name)] = document[name]
        values |= derived
        duplicate_id = {("uuid",): f"A {self.noun.lower()} with UUID {{uuid}} already exists."}
        for names, message in (duplicate_id | dict(self.unique)).items():
            same = [self.columns[name] == document[name] for name in names]
            same += [self.table.c.id != row["id"]] if row else []
            if document[names[0]] is not None and await rows.count(db, self.table, *same):
                raise conflict(message.format_map(document))
        return (await self.views(db, call, [await self.store(db, row, values)]))[0]


def _apply(document: JsonObject, operations: list[PatchOperation]) -> JsonObject:
    import jsonpatch  # An unused service must not load it.

    for operation in operations:
        try:
            jsonpatch.apply_patch(document, [operation], in_place=True)
        except (jsonpatch.JsonPatchException, jsonpatch.JsonPointerException, TypeError):
            # The library's message can quote the document, which may hold a secret.
            raise bad_request(
                f"Couldn't apply patch '{operation['op']} {operation['path']}'. "
                "Reason: the path does not exist."
            ) from None
    return document
