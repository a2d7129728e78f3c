"""One type of resource: its properties as data, and what to ask of whom to make, look after, change and remove it.

Each verb may be repeated after anything. `create` and `update` are asked inside the transaction that keeps what came of them, so they ask only
what the database answers; whatever takes time is looked after by `is_ready`.
"""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

import msgspec

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.sql.database import Connection
from core.sql.rows import Row
from stackd import admin_rights
from stackd.fault import TemplateFault
from stackd.service import Service
from stackd.template.functions import UNKNOWN, has_unknown
from stackd.template.hot import nearest

# Update behaviours. UNSUPPORTED rejects the update: upstream either forbids the change, or applies
# it in place in a way that is not implemented here.
IN_PLACE, REPLACE, UNSUPPORTED = "in place", "replace", "unsupported"
REQUESTS_MAX = 1000  # of one task: each item of a list may be one, while all other writers wait


class NeedsAdmin(Refused):
    """An administrator may, and the stack is not all his. That says nothing of how the resource is."""


class Property(msgspec.Struct, frozen=True):
    """What a property may be, and what its change does to the resource. `kind` is text, number, integer, boolean, list or map.

    Of a list `allowed` and `parts` say what its items may be; `least` and `most` bound a number. `unbuilt` are values that Heat allows, too.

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
    least: float | None = None
    most: float | None = None
    unbuilt: tuple[str, ...] = ()
    refers: str = ""
    alias_of: str = ""


# A property of Heat that no service here implements.
NOT_BUILT = Property("none", change=UNSUPPORTED)
ANY_TEXT, NEEDED_TEXT = Property(), Property(required=True)


def texts(*names: str) -> dict[str, Property]:
    """Parts that are texts, and may be missing."""
    return dict.fromkeys(names, ANY_TEXT)


def replacing(properties: Mapping[str, Property]) -> dict[str, Property]:
    """Return copies of `properties` that declare replacement as their update behaviour."""
    return {
        name: msgspec.structs.replace(schema, change=REPLACE) for name, schema in properties.items()
    }


def is_empty(value: Any) -> bool:
    """Return True if `value` means the same as an omitted property."""
    return value is None or value is False or value in ("", [], {})


def not_built(*names: str) -> dict[str, Property]:
    """Properties that are refused by their names, unless they say nothing."""
    return dict.fromkeys(names, NOT_BUILT)


ID = re.compile(r"default|[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def physical_resource_name(stack_name: str, row: Row) -> str:
    """What a resource is called whose user has not said it; so are all stacks within others. Pure."""
    return f"{stack_name}-{row['name']}-{row['id'][:12].replace('-', '')}"[:255]


class ResourceContext:
    """One resource of a stack, as its type sees it. `properties` have no functions any more."""

    def __init__(
        self, service: Service, stack: Row, row: Row, properties: Mapping[str, Any]
    ) -> None:
        self.service, self.stack, self.row = service, stack, row
        self.properties = properties
        self.data: dict[str, Any] = dict(row["data"])  # the type's own, kept with the row
        self._requests = 0
        self._found: dict[tuple[str, str, bool], str] = {}

    @property
    def id(self) -> str:
        """What the resource stands for."""
        return str(self.row["physical_id"])

    def own_name(self) -> str:
        """A name for what its user gave none."""
        return physical_resource_name(self.stack["name"], self.row)

    async def ask(
        self,
        method: str,
        target: str,
        body: Any = None,
        *,
        version: str = "",
        as_admin: bool = False,
    ) -> Any:
        """One request with a member's rights; what those do not allow is asked again with an administrator's, if it is his stack.

        `as_admin`: with his alone. Raises NeedsAdmin, and NotFound, Conflict, Refused, Unavailable with the other service's own words.
        """
        self._requests += 1
        if self._requests > REQUESTS_MAX:
            text = f"it needs more than {REQUESTS_MAX} requests of other services"
            raise Refused("RequestLimitExceeded", text)
        if as_admin:
            await self.check_admins()
        owner = self.stack["project_id"], self.stack["user_id"]
        context = self.service.context(*owner, is_admin=as_admin)
        status, answer = await self.service.apps.ask(context, method, target, body, version=version)
        if status < 300:
            return answer
        if status == 403 and not as_admin and await self._is_admins():
            return await self.ask(method, target, body, version=version, as_admin=True)
        message = f"{message_in(answer)} (HTTP {status})"
        if status == 404:
            raise NotFound("NotFound", message)
        if status == 409:
            raise Conflict("Conflict", message)
        if status >= 500 and status != 501:  # what is not built will not be there later
            raise Unavailable("Neighbour", message)
        raise Refused("Refused", message)

    async def check_admins(self) -> None:
        """Raise NeedsAdmin unless it acts for administrators."""
        if not await self._is_admins():
            text = (
                "only an administrator of this project can have it, in a stack of which all is his"
            )
            raise NeedsAdmin("Forbidden", text)

    async def _is_admins(self) -> bool:
        """Administrators of its project have asked for what the stack does, and all of them still are."""
        admins = admin_rights.admins_of(self.stack)
        if not admins or self.data.get(admin_rights.LENT):
            return False
        async with self.service.database.read() as db:
            for user_id in {*admins, self.stack["user_id"]}:
                held = await self.service.roles_of(db, self.stack["project_id"], user_id)
                if "admin" not in held:
                    return False
        return True

    async def find(self, path: str, key: str, name: Any, *, as_admin: bool = False) -> str:
        """The id of something by id or name: the one that there is. Raises NotFound, Conflict."""
        asked = path, str(name), as_admin
        if asked not in self._found:
            self._found[asked] = await self._find(path, key, name, as_admin=as_admin)
        return self._found[asked]

    async def _find(self, path: str, key: str, name: Any, *, as_admin: bool) -> str:
        if ID.fullmatch(str(name)):
            with contextlib.suppress(NotFound):
                await self.ask("GET", f"{path.partition('?')[0]}/{name}", as_admin=as_admin)
                return str(name)
        sign = "&" if "?" in path else "?"
        asked = f"{path}{sign}name={quote(str(name), safe='')}"
        found = (await self.ask("GET", asked, as_admin=as_admin))[key]
        fitting = [one["id"] for one in found if one["id"] == name] or [
            one["id"] for one in found if one.get("name") == name
        ]
        if not fitting:
            raise NotFound("NotFound", f"there is no {key[:-1]} {name}")
        if len(fitting) > 1:
            raise Conflict("NoUniqueMatch", f"several {key} have the name {name}")
        return str(fitting[0])


def message_in(answer: Any) -> str:
    """The sentence in a refusal, whatever the service's form of it."""
    while isinstance(answer, dict) and answer:
        if isinstance(answer.get("message"), str):
            return str(answer["message"])
        answer = next(iter(answer.values()))
    return str(answer or "no reason was given")


class ResourceType:
    """The base of all types: something that needs nobody."""

    properties: ClassVar[Mapping[str, Property]] = {}
    words: ClassVar[Mapping[str, Property] | None] = None  # as templates have them, if otherwise
    attributes: ClassVar[Mapping[str, str]] = {}  # what it tells, with what that is
    any_attribute: ClassVar[bool] = False  # what it tells depends on what it is given
    any_property: ClassVar[bool] = False  # it takes whatever it is given
    for_admins: ClassVar[bool] = False  # only administrators make and remove it
    only_waits: ClassVar[bool] = (
        False  # while it is not ready: nothing is broken off when it is changed
    )
    is_association: ClassVar[bool] = False  # It only connects other resources and holds no data.
    # Properties to apply again if the resource returns to service after `gives_room` detached
    # something from it. If empty, such a resource cannot return and is created again.
    reapplied: ClassVar[tuple[str, ...]] = ()

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """Properties in their own types, with defaults. Raises TemplateFault."""
        return self.taken(self.properties, given, place)

    def taken(
        self, known: Mapping[str, Property], given: Mapping[str, Any], place: str
    ) -> dict[str, Any]:
        """The same for any table of properties."""
        if self.any_property:
            return dict(given)
        usual = {name: one.default for name, one in known.items() if one is not NOT_BUILT}
        found = _parts(known, given, place)
        return usual | {name: one for name, one in found.items() if one is not None}

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """What each property that is other than it was does: in place, or the resource is replaced. Pure: a preview and an update ask the same."""
        names = sorted(before.keys() | after.keys())
        return {
            name: self._update_behaviour(name)
            for name in names
            if not _is_same(self.properties.get(name), before.get(name), after.get(name))
        }

    def rollback_properties(
        self, current: Mapping[str, Any], restored: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the properties that decide whether a rollback to `restored` is done in place."""
        del current
        return dict(restored)

    def ignored(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return the properties whose changes are stored but not applied in an update to `after`."""
        del after
        return ()

    def _update_behaviour(self, name: str) -> str:
        if name not in self.properties:  # A template parameter, or internal to the engine.
            return IN_PLACE
        return self.properties[name].change or UNSUPPORTED

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """Its attributes when these properties have been changed in place; UNKNOWN those that will be others. Pure."""
        del after
        return told | dict.fromkeys(told.keys() & changed, UNKNOWN)

    def can_be_copied(self, properties: Mapping[str, Any]) -> bool:
        """Whether the action SNAPSHOT keeps all that it holds: then it may have that deletion policy."""
        del properties
        return False

    async def prepare(self, task: ResourceContext) -> None:
        """What takes time before it is made, outside any transaction: into `task.data`."""

    async def fetch(self, task: ResourceContext) -> dict[str, Any]:
        """The same for a change, and where it is taken up: more for `task.data`."""
        del task
        return {}

    async def create(self, task: ResourceContext) -> str:
        """Begin to make it; its physical id."""
        return task.own_name()

    async def adopt(self, task: ResourceContext) -> str:
        """Take up what another stack had left, with the type's own data; its physical id. Raises NotFound."""
        return task.id

    async def is_ready(self, task: ResourceContext) -> bool:
        """Whether it is there. Raises Refused when it will never be."""
        del task
        return True

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Properties as they are by now, where that can be told. Raises NotFound when it has gone."""
        del task
        return {}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Begin to change it in place."""

    async def gives_room(self, task: ResourceContext) -> bool:
        """Whether it holds nothing that another in its place needs; if it does, it begins to let go."""
        del task
        return True

    async def release(self, task: ResourceContext) -> None:
        """It stays, and its stack is about to forget it. Raises NotFound."""

    async def remove(self, task: ResourceContext) -> None:
        """Begin to remove it. Raises NotFound when it has gone, Conflict while something needs it."""

    async def is_gone(self, task: ResourceContext) -> bool:
        """Whether nothing is left of it."""
        del task
        return True

    async def act(self, task: ResourceContext, action: str) -> None:
        """Begin to check, suspend or resume it. Raises Refused when it is not well, or cannot be."""

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """Whether that has been done. Raises Refused when it has failed."""
        del task, action
        return True

    def heard(self, data: Row, payload: Mapping[str, Any]) -> tuple[Row, str]:
        """The type's data after a signal, and what is said of it. Raises Refused: most types hear none."""
        del data, payload
        raise Refused("NoSignal", "The resource does not support signals.")

    async def read(self, db: Connection, task: ResourceContext) -> dict[str, Any]:
        """What a guest reads at the resource's address. Raises NotFound: most types have nothing for it."""
        del db, task
        raise NotFound("NotFound", "there is nothing to read")

    async def follow(self, db: Connection, task: ResourceContext) -> None:
        """Do what a signal asks for, in the transaction that takes it."""

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its attributes."""
        del task
        return {}

    def reference(self, row: Row) -> Any:
        """What `get_resource` gives."""
        return row["physical_id"]


def _is_same(one: Property | None, kept: Any, now: Any) -> bool:
    """What was kept is read as it would be today: an earlier schema may have left its parts as they were written."""
    if one is not None and one.change != IN_PLACE and is_empty(kept) and is_empty(now):
        return True
    if kept != now and kept is not None and one is not None and one.parts:
        with contextlib.suppress(TemplateFault):  # then it is another
            kept = coerce_property(one, kept, "")
    return bool(kept == now)


def coerce_property(one: Property, value: Any, place: str) -> Any:
    """A value in a property's type. Raises TemplateFault."""
    if value is UNKNOWN or (one.kind == "text" and has_unknown(value)):
        return UNKNOWN
    found = _converted(one.kind, value)
    if found is None:
        raise TemplateFault(f"Value '{value!s:.80}' is not {WORDS[one.kind]}", place)
    if one.kind == "list" and (one.allowed or one.parts):
        item = Property("map" if one.parts else "text", allowed=one.allowed, parts=one.parts)
        return [coerce_property(item, part, f"{place}[{at}]") for at, part in enumerate(found)]
    if found in one.unbuilt:
        raise TemplateFault(f"{found} is not built", place, kind="NotSupported")
    if one.allowed and found not in one.allowed:
        raise TemplateFault(f'"{found}" is not an allowed value {list(one.allowed)}', place)
    if (one.least is not None and found < one.least) or (one.most is not None and found > one.most):
        raise TemplateFault(f"{found} is out of range (min: {one.least}, max: {one.most})", place)
    return _parts(one.parts, found, place) if one.parts else found


def _parts(known: Mapping[str, Property], given: Mapping[str, Any], place: str) -> dict[str, Any]:
    """What is given of some properties, each in its own type. Raises TemplateFault."""
    found = {}
    for name, value in given.items():
        if name not in known:
            raise TemplateFault(f"Unknown Property {name}{nearest(str(name), known)}", place)
        if known[name] is not NOT_BUILT:
            found[name] = (
                None if value is None else coerce_property(known[name], value, f"{place}.{name}")
            )
        elif value:
            raise TemplateFault(f"{name} is not built", place, kind="NotSupported")
    for name, one in known.items():
        if one.required and found.get(name) is None:
            raise TemplateFault(f"Property {name} not assigned", place)
    return found


WORDS = {
    "text": "a string",
    "number": "a number",
    "integer": "an integer",
    "boolean": "a boolean",
    "list": "a list",
    "map": "a map",
}


def _converted(kind: str, value: Any) -> Any:
    match kind:
        case "text":
            if isinstance(value, (dict, list)):
                return msgspec.json.encode(value).decode()
            return str(value)
        case "integer" | "number":
            if isinstance(value, (int, float)) and not isinstance(value, bool):
                return int(value) if kind == "integer" else value
            try:
                found = int(str(value)) if kind == "integer" else float(str(value))
                return found if math.isfinite(found) else None
            except ValueError:
                return None
        case "boolean":
            told = str(value).lower()
            return told in {"true", "1", "yes", "on"} if told in BOOLEANS else None
        case "list":
            return value if isinstance(value, list) else None
        case "any":
            return value
    return value if isinstance(value, dict) else None


BOOLEANS = frozenset({"true", "1", "yes", "on", "false", "0", "no", "off"})
