"""Base class for resource types, with property schemas and the resource context.

Every lifecycle method must be safe to repeat after any failure. `create` and `update` run inside
the transaction that stores their result, so they may only make requests that the database can
serve. `check_create_complete` polls any slower work.
"""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Collection, Mapping
from typing import Any, ClassVar, Literal
from urllib.parse import quote

import msgspec

from core.api.in_process_client import error_of
from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from core.sql.database import Connection
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.orchestration import admin_rights
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.hot import did_you_mean
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown

# Update behaviours. UNSUPPORTED rejects the update: upstream either forbids the change, or applies
# it in place in a way that is not implemented here.
IN_PLACE, REPLACE, UNSUPPORTED = "in place", "replace", "unsupported"
# A rebuild erases a server's boot disk, and a resize restarts the server. "unknown" means that the
# changes inside a nested stack cannot be previewed.
Disruption = Literal["rebuild", "resize", "unknown"]
# Per `ResourceContext`. Each list item may need a request, and other database writers must wait.
REQUESTS_MAX = 1000


class NeedsAdmin(Refused):
    """Error for an operation that needs administrator rights that the stack lacks.

    It does not imply that the resource is unhealthy.
    """


class Property(msgspec.Struct, frozen=True):
    """Schema and update behaviour of one property.

    `kind` is text, number, integer, boolean, list or map. For a list, `allowed` and `parts` apply
    to its items. `minimum` and `maximum` bound a number. `unsupported_values` lists values that
    Heat allows but that are not implemented here.

    `change` is the update behaviour. Every top-level property must declare one; parts have none.
    `refers` is the type of object that the value identifies by name or ID (see `references`).
    `alias_of` is the sibling property for which this one is an alternative spelling.
    """

    kind: str = "text"
    required: bool = False
    default: Any = None
    change: str | None = None
    allowed: tuple[Any, ...] = ()
    description: str = ""
    parts: Mapping[str, Property] | None = None
    minimum: float | None = None
    maximum: float | None = None
    unsupported_values: tuple[str, ...] = ()
    refers: str = ""
    alias_of: str = ""


# A property of Heat that no service here implements.
NOT_IMPLEMENTED = Property("none", change=UNSUPPORTED)
OPTIONAL_STRING, REQUIRED_STRING = Property(), Property(required=True)


def optional_strings(*names: str) -> dict[str, Property]:
    """Return schemas that declare each name as an optional string field of a map property."""
    return dict.fromkeys(names, OPTIONAL_STRING)


def replacing(properties: Mapping[str, Property]) -> dict[str, Property]:
    """Return copies of `properties` that declare replacement as their update behaviour."""
    return {
        name: msgspec.structs.replace(schema, change=REPLACE) for name, schema in properties.items()
    }


def is_empty(value: Any) -> bool:
    """Return True if `value` means the same as an omitted property."""
    return value is None or value is False or value in ("", [], {})


def not_implemented(*names: str) -> dict[str, Property]:
    """Return schemas for unsupported properties, which are rejected unless empty."""
    return dict.fromkeys(names, NOT_IMPLEMENTED)


ID_PATTERN = re.compile(r"default|[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def physical_resource_name(stack_name: str, row: ResourceRow) -> str:
    """Return the generated name for an unnamed resource or a nested stack."""
    return f"{stack_name}-{row['name']}-{row['id'][:12].replace('-', '')}"[:255]


class ResourceContext:
    """One stack resource, as passed to its type's methods.

    All template functions in `properties` are already resolved.
    """

    def __init__(
        self, service: Service, stack: StackRow, row: ResourceRow, properties: Mapping[str, Any]
    ) -> None:
        self.service, self.stack, self.row = service, stack, row
        self.properties = properties
        # Type-specific state, stored in the resource's row.
        self.data: dict[str, Any] = dict(row["data"])
        # `check_create_complete` sets this if the physical ID was not yet known in `create`.
        self.assigned_id: str | None = None
        self._request_count = 0
        self._resolved_ids: dict[tuple[str, str, bool], str] = {}

    @property
    def id(self) -> str:
        """Physical ID of the resource."""
        return self.assigned_id or str(self.row["physical_id"])

    def generated_name(self) -> str:
        """Return the generated name to use if the template gives none."""
        return physical_resource_name(self.stack["name"], self.row)

    async def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        version: str = "",
        as_admin: bool = False,
    ) -> Any:
        """Call another service with member rights and return the response body.

        A 403 is retried with administrator rights if the stack has them. With `as_admin`, only
        administrator rights are used.

        It raises NeedsAdmin if those rights are missing. It raises NotFound, Conflict, Refused or
        Unavailable with the other service's error message.
        """
        self._request_count += 1
        if self._request_count > REQUESTS_MAX:
            text = f"the resource needs more than {REQUESTS_MAX} requests to other services"
            raise Refused("RequestLimitExceeded", text)
        if as_admin:
            await self.require_admin_rights()
        owner = self.stack["project_id"], self.stack["user_id"]
        context = self.service.context(*owner, is_admin=as_admin)
        status, response = await self.service.apps.request(
            context, method, target, body, version=version
        )
        if status < 300:
            return response
        if status == 403 and not as_admin and await self._has_admin_rights():
            return await self.request(method, target, body, version=version, as_admin=True)
        raise error_of(status, response)

    @property
    def cloud(self) -> Cloud:
        """The stack's project, for the functions of `ec2.mapping`."""
        owner = self.stack["project_id"], self.stack["user_id"]
        region = self.service.region
        return Cloud(self.request, self.service, *owner, region, lambda _: self._has_admin_rights())

    async def get(self, target: str, key: str) -> Any:
        """Send a GET with `request`, and return the value of `key` in the response."""
        return (await self.request("GET", target))[key]

    async def create(self, target: str, key: str, fields: Any, *, version: str = "") -> str:
        """POST `{key: fields}` with `request`, and return the new object's ID."""
        return str((await self.request("POST", target, {key: fields}, version=version))[key]["id"])

    async def require_admin_rights(self) -> None:
        """Raise NeedsAdmin unless the stack may use administrator rights."""
        if not await self._has_admin_rights():
            text = (
                "only an administrator of this project can use this resource, and only in a "
                "stack defined entirely by an administrator"
            )
            raise NeedsAdmin("Forbidden", text)

    async def _has_admin_rights(self) -> bool:
        """Return True if this resource may call other services with administrator rights.

        Only administrators may have requested the current operation. They and the stack owner must
        still have the admin role. A resource that a non-administrator adopted does not qualify.
        """
        admins = admin_rights.admins_of(self.stack)
        if not admins or self.data.get(admin_rights.MEMBER_SUPPLIED):
            return False
        async with self.service.database.read() as db:
            for user_id in {*admins, self.stack["user_id"]}:
                roles = await self.service.roles_of(db, self.stack["project_id"], user_id)
                if "admin" not in roles:
                    return False
        return True

    async def find(self, path: str, key: str, name: Any, *, as_admin: bool = False) -> str:
        """Resolve a name or ID to the ID of exactly one object.

        Raises:
            NotFound: No object matches.
            Conflict: Several objects have that name.
        """
        cache_key = path, str(name), as_admin
        if cache_key not in self._resolved_ids:
            self._resolved_ids[cache_key] = await self._find(path, key, name, as_admin=as_admin)
        return self._resolved_ids[cache_key]

    async def _find(self, path: str, key: str, name: Any, *, as_admin: bool) -> str:
        if ID_PATTERN.fullmatch(str(name)):
            with contextlib.suppress(NotFound):
                await self.request("GET", f"{path.partition('?')[0]}/{name}", as_admin=as_admin)
                return str(name)
        separator = "&" if "?" in path else "?"
        query_path = f"{path}{separator}name={quote(str(name), safe='')}"
        candidates = (await self.request("GET", query_path, as_admin=as_admin))[key]
        matching_ids = [candidate["id"] for candidate in candidates if candidate["id"] == name] or [
            candidate["id"] for candidate in candidates if candidate.get("name") == name
        ]
        if not matching_ids:
            raise NotFound("NotFound", f"there is no {key[:-1]} {name}")
        if len(matching_ids) > 1:
            raise Conflict("NoUniqueMatch", f"several {key} have the name {name}")
        return str(matching_ids[0])


class ResourceType:
    """Base class of all resource types. Its default methods create no physical resource."""

    properties: ClassVar[Mapping[str, Property]] = {}
    # Properties as templates write them, if they differ from `properties`.
    template_properties: ClassVar[Mapping[str, Property] | None] = None
    attributes: ClassVar[Mapping[str, str]] = {}  # Attribute name -> description.
    # The available attributes depend on the properties.
    any_attribute: ClassVar[bool] = False
    any_property: ClassVar[bool] = False  # Any property is accepted.
    # Only administrators may create and delete the resource.
    admin_only: ClassVar[bool] = False
    # An unfinished operation is only a wait, so a new update may supersede it.
    only_waits: ClassVar[bool] = False
    is_association: ClassVar[bool] = False  # It only connects other resources and holds no data.
    # Properties to apply again if the resource returns to service after `release_for_replacement`
    # detached something from it. If empty, such a resource cannot return and is created again.
    reapplied_properties: ClassVar[tuple[str, ...]] = ()

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate and coerce the properties and add defaults. Raises TemplateFault."""
        return self.validate_against(self.properties, values, location)

    def validate_against(
        self, schemas: Mapping[str, Property], values: Mapping[str, Any], location: str
    ) -> dict[str, Any]:
        """Validate properties against the given schemas. Raises TemplateFault."""
        if self.any_property:
            return dict(values)
        defaults = {
            name: schema.default
            for name, schema in schemas.items()
            if schema is not NOT_IMPLEMENTED
        }
        coerced = _coerce_map(schemas, values, location)
        return defaults | {name: value for name, value in coerced.items() if value is not None}

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviour of each changed property.

        This is a pure function, so that a preview and an update agree.
        """
        names = sorted(before.keys() | after.keys())
        return {
            name: self._update_behaviour(name)
            for name in names
            if not _is_same(self.properties.get(name), before.get(name), after.get(name))
        }

    def rollback_properties(
        self, current: Mapping[str, Any], restored: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the properties to compare with `current` when planning a rollback.

        The comparison decides between an in-place update and a replacement. By default, the result
        is `restored`, the properties that the rollback returns to.
        """
        del current
        return dict(restored)

    def ignored_properties(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return the properties whose changes an update to `after` stores but ignores."""
        del after
        return ()

    def _update_behaviour(self, name: str) -> str:
        if name not in self.properties:  # A template parameter, or internal to the engine.
            return IN_PLACE
        return self.properties[name].change or UNSUPPORTED

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        """Predict the attributes after an in-place update of the `changed` properties.

        Attributes that will change are UNKNOWN.
        """
        del after
        return current_attributes | dict.fromkeys(current_attributes.keys() & changed, UNKNOWN)

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return the disruption that an in-place update of the `changed` properties causes."""
        del after, changed
        return None

    def supports_snapshot(self, properties: Mapping[str, Any]) -> bool:
        """Return True if a snapshot captures all of the resource's data.

        Only such a resource may use the Snapshot deletion policy.
        """
        del properties
        return False

    async def prepare_create(self, context: ResourceContext) -> None:
        """Do slow work before `create`, outside any transaction, filling the resource data."""

    async def prepare_update(self, context: ResourceContext) -> dict[str, Any]:
        """Do slow work before an update or adoption, and return new resource data entries."""
        del context
        return {}

    async def create(self, context: ResourceContext) -> str:
        """Start creating the resource and return its physical ID."""
        return context.generated_name()

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt an abandoned resource with its data and return its physical ID.

        Raises:
            NotFound: The resource does not exist.
        """
        return context.id

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the resource is ready. Raises Refused if it never will be."""
        del context
        return True

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return the resource's current properties, as far as they can be read.

        Raises:
            NotFound: The resource no longer exists.
        """
        del context
        return {}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start updating the resource in place."""

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Start releasing anything that the replacement resource needs, such as a server's ports.

        Return True once nothing is left to release.
        """
        del context
        return True

    async def prepare_retain(self, context: ResourceContext) -> None:
        """Prepare a retained resource for removal from its stack. Raises NotFound if it is gone."""

    async def remove(self, context: ResourceContext) -> None:
        """Start deleting the resource.

        Raises:
            NotFound: The resource is already gone.
            Conflict: The resource is still in use.
        """

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Return True once the deletion is complete."""
        del context
        return True

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Start checking, suspending or resuming the resource.

        Raises:
            Refused: The resource is unhealthy, or the action is impossible.
        """

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True once the action is complete. Raises Refused if it failed."""
        del context, action
        return True

    def handle_signal(self, data: JsonObject, payload: Mapping[str, Any]) -> tuple[JsonObject, str]:
        """Return the resource's data after a signal, and the reason for its event.

        Raises:
            Refused: The type does not support signals, which is the default.
        """
        del data, payload
        raise Refused("NoSignal", "The resource does not support signals.")

    async def guest_document(self, db: Connection, context: ResourceContext) -> dict[str, Any]:
        """Return the JSON document that a guest agent polls from the resource's secret URL.

        For a server, the document holds its metadata and software deployments.

        Raises:
            NotFound: The type has no such document, which is the default.
        """
        del db, context
        raise NotFound("NotFound", "the resource has no document to read")

    async def apply_signal(self, db: Connection, context: ResourceContext) -> None:
        """Act on a signal, in the transaction that records it."""

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the resource's attributes."""
        del context
        return {}

    def reference(self, row: ResourceRow) -> Any:
        """Return the value of `get_resource` for this resource."""
        return row["physical_id"]


def _is_same(schema: Property | None, stored: Any, requested: Any) -> bool:
    """Return True if a stored value equals the new one under the current schema.

    An earlier schema may have stored the value's parts without coercion.
    """
    if schema and schema.change != IN_PLACE and is_empty(stored) and is_empty(requested):
        return True
    if stored != requested and stored is not None and schema is not None and schema.parts:
        # A value that no longer validates counts as different.
        with contextlib.suppress(TemplateFault):
            stored = coerce_property(schema, stored, "")
    return bool(stored == requested)


def coerce_property(schema: Property, value: Any, location: str) -> Any:
    """Convert and validate a value against a property schema. Raises TemplateFault."""
    if value is UNKNOWN or (schema.kind == "text" and has_unknown(value)):
        return UNKNOWN
    coerced = _convert_type(schema.kind, value)
    if coerced is None:
        raise TemplateFault(
            f"Value '{value!s:.80}' is not {TYPE_DESCRIPTIONS[schema.kind]}", location
        )
    if schema.kind == "list" and (schema.allowed or schema.parts):
        item = Property(
            "map" if schema.parts else "text", allowed=schema.allowed, parts=schema.parts
        )
        return [
            coerce_property(item, part, f"{location}[{index}]")
            for index, part in enumerate(coerced)
        ]
    if coerced in schema.unsupported_values:
        raise TemplateFault(f"{coerced} is not supported", location, kind="NotSupported")
    if schema.allowed and coerced not in schema.allowed:
        raise TemplateFault(f'"{coerced}" is not an allowed value {list(schema.allowed)}', location)
    if (schema.minimum is not None and coerced < schema.minimum) or (
        schema.maximum is not None and coerced > schema.maximum
    ):
        raise TemplateFault(
            f"{coerced} is out of range (min: {schema.minimum}, max: {schema.maximum})", location
        )
    return _coerce_map(schema.parts, coerced, location) if schema.parts else coerced


def _coerce_map(
    schemas: Mapping[str, Property], values: Mapping[str, Any], location: str
) -> dict[str, Any]:
    """Convert and validate each supplied property. Raises TemplateFault."""
    coerced = {}
    for name, value in values.items():
        if name not in schemas:
            raise TemplateFault(
                f"Unknown Property {name}{did_you_mean(str(name), schemas)}", location
            )
        if schemas[name] is not NOT_IMPLEMENTED:
            coerced[name] = (
                None
                if value is None
                else coerce_property(schemas[name], value, f"{location}.{name}")
            )
        elif value:
            raise TemplateFault(f"{name} is not supported", location, kind="NotSupported")
    for name, schema in schemas.items():
        if schema.required and coerced.get(name) is None:
            raise TemplateFault(f"Property {name} not assigned", location)
    return coerced


TYPE_DESCRIPTIONS = {
    "text": "a string",
    "number": "a number",
    "integer": "an integer",
    "boolean": "a boolean",
    "list": "a list",
    "map": "a map",
}


def _convert_type(kind: str, value: Any) -> Any:
    match kind:
        case "text":
            if isinstance(value, (dict, list)):
                return msgspec.json.encode(value).decode()
            return str(value)
        case "integer" | "number":
            if isinstance(value, (int, float)) and not isinstance(value, bool):
                return int(value) if kind == "integer" else value
            try:
                number = int(str(value)) if kind == "integer" else float(str(value))
                return number if math.isfinite(number) else None
            except (ValueError, OverflowError):
                return None
        case "boolean":
            lowered = str(value).lower()
            return lowered in {"true", "1", "yes", "on"} if lowered in BOOLEANS else None
        case "list":
            return value if isinstance(value, list) else None
        case "any":
            return value
    return value if isinstance(value, dict) else None


BOOLEANS = frozenset({"true", "1", "yes", "on", "false", "0", "no", "off"})
